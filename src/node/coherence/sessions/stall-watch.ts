/**
 * Detects that the node itself was stalled, as by a slow disk or a paused VM. All sessions then look silent, although their heartbeats are
 * only unread. So each gets a new lease from the end of the stall.
 */

/** A shorter stall cannot end a lease, because a client sends a heartbeat after a third of it. */
const STALL_MS = 3_000;

export class StallWatch {
  #seenAtMs = performance.now();
  #resumedAtMs = Number.NEGATIVE_INFINITY;

  /** Returns performance.now() at the end of the last stall. A timer must call it at least every 2 s. */
  check(): number {
    const nowMs = performance.now();
    if (nowMs - this.#seenAtMs >= STALL_MS) this.#resumedAtMs = nowMs;
    this.#seenAtMs = nowMs;
    return this.#resumedAtMs;
  }
}
