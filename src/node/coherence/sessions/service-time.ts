/**
 * The time during which the node serves a client. Only this time may count against it: otherwise it looks silent or late although it is
 * healthy, and loses its leases, locks or buffered writes. Service is interrupted while the node
 *
 *   is stalled, as by a slow disk or a paused VM
 *   hands the tenant over, or lacks its lease in etcd
 *   holds back the client's connection
 *   shuts down; the node's next run then decides about the client
 *
 * A timer that is due also waits while the client may still be on its way back (recoveries.ts).
 */

/** A shorter stall cannot end a lease, because a client sends a heartbeat after a third of it. */
const STALL_MS = 3_000;
/** A running timer looks for interruptions this often. */
export const CHECK_MS = 1_000;

export class ServiceTime {
  readonly #isServed: () => boolean;
  readonly #stopping: AbortSignal | undefined;
  readonly #isExcused: (() => boolean) | undefined;
  #checkedAtMs = performance.now();
  #resumedAtMs = Number.NEGATIVE_INFINITY;
  #servedMs = 0;

  constructor(isServed: () => boolean, stopping?: AbortSignal, isExcused?: () => boolean) {
    this.#isExcused = isExcused;
    this.#isServed = isServed;
    this.#stopping = stopping;
  }

  /** Returns performance.now() at the end of the last interruption, or during one the present. A gap between calls counts as a stall. */
  check(): number {
    const nowMs = performance.now();
    const passedMs = nowMs - this.#checkedAtMs;
    this.#checkedAtMs = nowMs;
    if (passedMs >= STALL_MS || this.#stopping?.aborted === true || !this.#isServed()) this.#resumedAtMs = nowMs;
    else this.#servedMs += passedMs;
    return this.#resumedAtMs;
  }

  /** Like setTimeout, but counts only the time of service. Returns a function that cancels it. */
  after(ms: number, onDue: () => void): () => void {
    this.check();
    const dueMs = this.#servedMs + ms;
    const schedule = (): Timer => setTimeout(tick, Math.min(CHECK_MS, Math.ceil(dueMs - this.#servedMs))).unref();
    const tick = (): void => {
      if (this.#stopping?.aborted === true) return;
      this.check();
      if (this.#servedMs < dueMs) timer = schedule();
      else if (this.#isExcused?.() === true) timer = setTimeout(tick, CHECK_MS).unref();
      else onDue();
    };
    let timer = schedule();
    return () => clearTimeout(timer);
  }
}
