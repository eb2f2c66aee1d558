/** The barred directories, in the memory that outlives a crash. Each slot has a directory's inode number, or 0, and the end of its bar. */
import type { BarNotes } from "#client/fuse/invalidate/name-expiries.ts";

/** Each bar has a blocked call of its own, so a mount seldom has more than a few. */
const BARS_MAX = 64;
const SLOT_WORDS = 2;
export const SUPERVISED_BARS_BYTES = BARS_MAX * SLOT_WORDS * Float64Array.BYTES_PER_ELEMENT;

export class SupervisedBars implements BarNotes {
  readonly #words: Float64Array;

  constructor(memory: Uint8Array) {
    this.#words = new Float64Array(memory.buffer, memory.byteOffset, BARS_MAX * SLOT_WORDS);
  }

  get bars(): [directory: number, untilMs: number][] {
    const [directories, ends] = [this.#directories, this.#words.subarray(BARS_MAX)];
    return Array.from(directories, (directory, slot): [number, number] => [directory, ends[slot] ?? 0]).filter(([ino]) => ino !== 0);
  }

  get #directories(): Float64Array {
    return this.#words.subarray(0, BARS_MAX);
  }

  barred(directory: number, untilMs: number): boolean {
    const slot = this.#directories.indexOf(this.#directories.includes(directory) ? directory : 0);
    if (slot < 0) return false;
    // The directory is written last, so that a crash leaves no bar without an end.
    this.#words[BARS_MAX + slot] = untilMs;
    this.#words[slot] = directory;
    return true;
  }

  unbarred(directory: number): void {
    const slot = this.#directories.indexOf(directory);
    if (slot >= 0) this.#words[slot] = 0;
  }
}
