/** The replies of one reader thread, in a ring in shared memory. The main thread collects them for its statistics and profiles. */
import type { WatchedRequest } from "../loop/request-watch.ts";

const OPERATIONS = ["read", "lookup", "open", "release", "ioctl"] as const;
export type ReaderOperation = (typeof OPERATIONS)[number];

export interface LoggedReply extends WatchedRequest {
  /** The number of blocks that were read from the pool's data files. */
  readonly blocks: number;
}

/** A thread needs about 100 ms for this many replies, and the main thread collects them every 20 ms. It must be a power of two. */
const REPLIES_MAX = 4_096;
/** A reply has its operation, inode, thread, duration, bytes and blocks. */
const REPLY_NUMBERS = 6;
const REPLIES_BYTES = REPLIES_MAX * REPLY_NUMBERS * Float64Array.BYTES_PER_ELEMENT;
/** The positions of two counts, which wrap around. */
const ADDED = 0;
const COLLECTED = 1;

export class ReplyLog {
  readonly memory: SharedArrayBuffer;
  readonly #numbers: Float64Array;
  readonly #counts: Int32Array;

  constructor(memory = new SharedArrayBuffer(REPLIES_BYTES + 2 * Int32Array.BYTES_PER_ELEMENT)) {
    this.memory = memory;
    this.#numbers = new Float64Array(memory, 0, REPLIES_MAX * REPLY_NUMBERS);
    this.#counts = new Int32Array(memory, REPLIES_BYTES);
  }

  get isFull(): boolean {
    return ((Atomics.load(this.#counts, ADDED) - Atomics.load(this.#counts, COLLECTED)) | 0) === REPLIES_MAX;
  }

  /** Adds a reply to a log that is not full. */
  add(operation: ReaderOperation, { ino, pid }: { ino: number; pid: number }, ms: number, bytes: number, blocks: number): void {
    const numbers = this.#numbers;
    const at = positionOf(Atomics.load(this.#counts, ADDED));
    numbers[at] = OPERATIONS.indexOf(operation);
    numbers[at + 1] = ino;
    numbers[at + 2] = pid;
    numbers[at + 3] = ms;
    numbers[at + 4] = bytes;
    numbers[at + 5] = blocks;
    Atomics.add(this.#counts, ADDED, 1);
  }

  /** Visits the replies since the last call, and removes them. */
  collect(visit: (reply: LoggedReply) => void): void {
    const numbers = this.#numbers;
    const added = Atomics.load(this.#counts, ADDED);
    for (let count = Atomics.load(this.#counts, COLLECTED); count !== added; count = (count + 1) | 0) {
      const at = positionOf(count);
      const operation = OPERATIONS[numbers[at] as number] as ReaderOperation;
      visit({
        operation,
        ino: numbers[at + 1] as number,
        pid: numbers[at + 2] as number,
        ms: numbers[at + 3] as number,
        bytes: numbers[at + 4] as number,
        blocks: numbers[at + 5] as number,
        error: operation === "ioctl" ? "ENOTTY" : null,
      });
    }
    Atomics.store(this.#counts, COLLECTED, added);
  }
}

function positionOf(count: number): number {
  return (count & (REPLIES_MAX - 1)) * REPLY_NUMBERS;
}
