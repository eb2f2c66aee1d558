/**
 * FUSE node ids: the inode number, with a generation in the top bits. While the kernel reads a file by passthrough, it refuses to open it
 * in any other mode (see io-modes.ts). The file then gets a new generation, which the kernel finds by repeating the lookup. Applications
 * see only the inode number.
 *
 * In the id's high word, bits 0 to 20 belong to the inode number (below 2^53), and bits 21 to 31 are the generation.
 *
 * The kernel's id for the mount's root is always 1. If a subdirectory is mounted, its number and 1 swap places.
 */

const ROOT_NODE_ID = 1;
const GENERATION_SHIFT = 21;
const INO_HIGH_MASK = 2 ** GENERATION_SHIFT - 1;
/** The largest 11-bit value marks a placeholder (../ops/rename-race.ts). */
export const PLACEHOLDER_GENERATION = 2 ** (32 - GENERATION_SHIFT) - 1;
const GENERATION_MAX = PLACEHOLDER_GENERATION - 1;
/** Limit on files with a new generation. Entries (about 50 bytes) are never deleted, as the kernel may still use the old id. */
const MOVED_MAX = 65_536;

/** Maps an inode number to its node id without the generation, or back. */
export function swapRoot(number: number, rootIno: number): number {
  if (number === rootIno) return ROOT_NODE_ID;
  return number === ROOT_NODE_ID ? rootIno : number;
}

/** Extracts the inode number's high word from a node id's high word. */
export function inoHigh(high: number): number {
  return high & INO_HIGH_MASK;
}

/** Extracts the generation from a node id's high word. */
export function generationOf(high: number): number {
  return high >>> GENERATION_SHIFT;
}

/** A generation's bits in the high word. */
export function generationBits(generation: number): number {
  return (generation << GENERATION_SHIFT) >>> 0;
}

/** Keeps the generations for the next process. */
export interface NodeIdNotes {
  moved(ino: number, generation: number): void;
}

/** The current generation of each file: 0 unless the file was moved to a new one. */
export class NodeIdTable {
  /** See Vfs. */
  rootIno = ROOT_NODE_ID;
  readonly #generations = new Map<number, number>();
  readonly #notes: NodeIdNotes | null;

  constructor(notes: NodeIdNotes | null = null) {
    this.#notes = notes;
  }

  /** Inodes that were moved, with their generations. */
  get moved(): [ino: number, generation: number][] {
    return [...this.#generations];
  }

  /** Restores the previous process's generations. */
  adopt(moved: readonly (readonly [ino: number, generation: number])[]): void {
    for (const [ino, generation] of moved) {
      this.#generations.set(ino, generation);
      this.#notes?.moved(ino, generation);
    }
  }

  /** The generation that a lookup of this inode returns. */
  generation(ino: number): number {
    return this.#generations.size === 0 ? 0 : (this.#generations.get(ino) ?? 0);
  }

  /** Whether the kernel may know the inode by several ids. A change through one can make another's cache stale. */
  hasMoved(ino: number): boolean {
    return this.#generations.size > 0 && this.#generations.has(ino);
  }

  canMove(ino: number): boolean {
    const generation = this.#generations.get(ino);
    return generation === undefined ? this.#generations.size < MOVED_MAX : generation < GENERATION_MAX;
  }

  /** Advances the inode's generation. */
  move(ino: number): void {
    if (!this.canMove(ino)) throw new Error(`inode ${ino} has used all generations of its node id`);
    const generation = this.generation(ino) + 1;
    this.#generations.set(ino, generation);
    this.#notes?.moved(ino, generation);
  }
}
