/** Rate-limits a rewrite, so that concurrent mounts keep the rest of the node's capacity. */

/** Shorter waits accumulate, because timers are no more precise than this. */
const WAIT_MIN_MS = 10;

export class Pace {
  readonly bytesPerSecond: number;
  #freeAtMs = 0;

  constructor(bytesPerSecond: number) {
    this.bytesPerSecond = bytesPerSecond;
  }

  /** Resolves when this many more bytes may be moved. */
  async spend(bytes: number): Promise<void> {
    const nowMs = performance.now();
    this.#freeAtMs = Math.max(this.#freeAtMs, nowMs) + (1_000 * bytes) / this.bytesPerSecond;
    const waitMs = this.#freeAtMs - nowMs;
    if (waitMs >= WAIT_MIN_MS) await Bun.sleep(waitMs);
  }
}
