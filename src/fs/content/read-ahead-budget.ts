/** Shares memory among sequential readers. With a full window each, a data loader's workers evict what was fetched for the others before they read it. */
import { KIB, MIB } from "../../protocol/limits.ts";

/** The first window of a sequential reader, and the greatest: deep enough for eight whole chunks from an object store at once. */
export const WINDOW_MIN_BYTES = 256 * KIB;
const WINDOW_MAX_BYTES = 32 * MIB;
/** Of L1, for one reader and for all. Below a half: a block that was read stays for as long again. */
const ONE_PART = 1 / 8;
const ALL_PART = 1 / 4;

export class ReadAheadBudget {
  readonly #memoryBytes: number;
  /** Asked for ahead so far: the clock by which readers that have stopped, or were closed, are forgotten. */
  #askedBytes = 0;
  /** With the clock at their last request, the oldest first. */
  readonly #readers = new Map<object, number>();

  /** `memoryBytes`: L1's size. */
  constructor(memoryBytes: number) {
    this.#memoryBytes = memoryBytes;
  }

  /** The greatest window that a reader may have now. */
  get windowMaxBytes(): number {
    const share = Math.min(WINDOW_MAX_BYTES, this.#memoryBytes * Math.min(ONE_PART, ALL_PART / this.#readers.size));
    return Math.max(WINDOW_MIN_BYTES, share - (share % WINDOW_MIN_BYTES));
  }

  /** A reader has asked for so many bytes ahead, and has more of its file before it. */
  asked(reader: object, bytes: number): void {
    this.#askedBytes += bytes;
    this.#readers.delete(reader);
    this.#readers.set(reader, this.#askedBytes);
    for (const [oldest, askedAt] of this.#readers) {
      if (this.#askedBytes - askedAt <= this.#memoryBytes * ALL_PART) break;
      this.#readers.delete(oldest);
    }
  }

  /** It has come to its file's end, or reads here and there. */
  ended(reader: object): void {
    this.#readers.delete(reader);
  }
}
