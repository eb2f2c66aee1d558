/**
 * A compact map from chunk ids to small numbers, the slots. It keeps a fingerprint of 45 bits in place of each id. So a lookup returns
 * every slot that was added for the id, and rarely one of another id: once in 35,000 lookups among 10^9 entries.
 *
 * An id's first byte selects a part. A part is a sorted list of entries, in blocks, so that an insertion moves few of them.
 */
import { partitionPoint } from "#common/arrays.ts";

/** Slots are below this number. */
const SLOTS = 2 ** 16;
/** An entry is one exact integer of 53 bits: 37 of the id's hash, then the slot. */
const HASH_MASK = (1n << 37n) - 1n;
/** A longer block is split. Moving 4 KiB takes less time than the search. */
const BLOCK_ENTRIES_MAX = 512;

/** A block is sorted, and never empty. */
type Block = number[];

const findBlock = (blocks: readonly Block[], entry: number): number =>
  partitionPoint(blocks.length, (i) => (blocks[i]?.at(-1) ?? 0) < entry);
const findEntry = (block: Block, entry: number): number => partitionPoint(block.length, (i) => (block[i] ?? 0) < entry);

export class FingerprintTable {
  /** Clients choose the ids, and must not be able to predict their fingerprints. */
  readonly #seed = crypto.getRandomValues(new BigUint64Array(1))[0];
  readonly #parts = new Map<number | undefined, Block[]>();

  fingerprintOf(id: Uint8Array): number {
    return Number(Bun.hash.xxHash64(id, this.#seed) & HASH_MASK);
  }

  #entryOf(id: Uint8Array, slot: number): number {
    return this.fingerprintOf(id) * SLOTS + slot;
  }

  /** @returns whether the entry is new */
  add(id: Uint8Array, slot: number): boolean {
    const entry = this.#entryOf(id, slot);
    const blocks = this.#parts.getOrInsertComputed(id[0], () => []);
    const index = Math.min(findBlock(blocks, entry), blocks.length - 1);
    const block = blocks[index];
    if (block === undefined) {
      blocks.push([entry]);
      return true;
    }
    const at = findEntry(block, entry);
    if (block[at] === entry) return false;
    block.splice(at, 0, entry);
    if (block.length > BLOCK_ENTRIES_MAX) blocks.splice(index, 1, block.slice(0, block.length >> 1), block.slice(block.length >> 1));
    return true;
  }

  *slotsOf(id: Uint8Array): Generator<number> {
    const first = this.#entryOf(id, 0);
    const blocks = this.#parts.get(id[0]) ?? [];
    for (let index = findBlock(blocks, first); index < blocks.length; index++) {
      const block = blocks[index] ?? [];
      for (let at = findEntry(block, first); at < block.length; at++) {
        const slot = (block[at] ?? 0) - first;
        if (slot >= SLOTS) return;
        yield slot;
      }
    }
  }

  /** Yields the slots of a part's entries whose fingerprints `known` lacks, one block in each step. */
  *slotsBeyond(part: number, known: Pick<ReadonlySet<number>, "has">): Generator<number[]> {
    for (const block of this.#parts.get(part) ?? [])
      yield block.filter((entry) => !known.has(Math.floor(entry / SLOTS))).map((entry) => entry % SLOTS);
  }

  /** Removes the entries of these slots, one block in each step, and yields their number. Other slots may grow between the steps. */
  *remove(slots: ReadonlySet<number>): Generator<number> {
    for (const blocks of this.#parts.values()) {
      // A split moves blocks only to higher indexes, so none is skipped.
      for (let index = 0; index < blocks.length;) {
        const block = blocks[index] ?? [];
        const remaining = block.filter((entry) => !slots.has(entry % SLOTS));
        if (remaining.length === 0) blocks.splice(index, 1);
        else blocks[index++] = remaining;
        yield block.length - remaining.length;
      }
    }
  }
}
