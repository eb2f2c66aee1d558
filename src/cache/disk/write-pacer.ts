/**
 * Pauses the disk Worker's insertions while the disk is congested, as an SSD is during its garbage collection, or a virtual disk during its
 * host's writeback. A write then takes tens of milliseconds, and every read of that disk waits behind it: L2 hits, staged files, and the
 * chunks of an embedded node. Fetching a dropped block again costs the readers far less.
 */
import { runQueueWaitMs } from "../../process/system/run-queue-wait.ts";
import { BLOCK_BYTES, KIB } from "../../protocol/limits.ts";

/** Reads of the same disk queue behind a write. One of this size takes well under a millisecond. */
export const WRITE_MAX_BYTES = 512 * KIB;
/** For WRITE_MAX_BYTES: 20 MiB/s. A healthy disk, even a rotating one, is faster. */
const SLOW_MS = 25;
/** A pause lasts this many times as long as the slow writes, which leaves most of the disk's time to reads. */
const PAUSE_FACTOR = 6;
/** After this long, the next write finds out whether the congestion is over. */
const PAUSE_MAX_MS = 250;

export interface PacerClock {
  readonly nowMs: () => number;
  /** The thread's total wait for a CPU. */
  readonly waitedMs: () => number;
}

export class WritePacer {
  readonly #pause: (ms: number) => void;
  readonly #clock: PacerClock;
  /** Small writes are judged together: their bytes, their time, and the thread's wait before the first. */
  #bytes = 0;
  #ms = 0;
  #waitedBeforeMs = 0;

  /** @param pause blocks the thread */
  constructor(pause: (ms: number) => void, clock: PacerClock = { nowMs: () => performance.now(), waitedMs: runQueueWaitMs }) {
    this.#pause = pause;
    this.#clock = clock;
  }

  /** Runs a write of at most WRITE_MAX_BYTES that returns its bytes, and pauses afterwards if the disk is slow. */
  write(write: () => number): number {
    const { nowMs, waitedMs } = this.#clock;
    if (this.#bytes === 0) this.#waitedBeforeMs = waitedMs();
    const startMs = nowMs();
    const written = write();
    this.#ms += nowMs() - startMs;
    // A disk takes about as long for a smaller write.
    this.#bytes += Math.max(written, BLOCK_BYTES);
    if (this.#ms <= SLOW_MS && this.#bytes <= WRITE_MAX_BYTES / 2) return written;
    // On busy CPUs this thread waits long for its turn, which says nothing about the disk.
    const diskMs = this.#ms > SLOW_MS ? this.#ms - (waitedMs() - this.#waitedBeforeMs) : 0;
    this.#bytes = 0;
    this.#ms = 0;
    if (diskMs > SLOW_MS) this.#pause(Math.min(diskMs * PAUSE_FACTOR, PAUSE_MAX_MS));
    return written;
  }
}
