/** Logs the calls that wait for long, so that a job which hangs shows what it waits for. */
import type { Logger } from "#common/log.ts";

/** Longer than a failover, or the expiry of a dead mount's leases. */
const LONG_MS = 10_000;
/** Each cause is logged once in this time: all ranks of a job tend to wait together. */
const QUIET_MS = 60_000;

export class LongWaits {
  readonly #log: Logger | undefined;
  readonly #isNodeHeard: () => boolean;
  readonly #loggedAtMs = new Map<string, number>();

  constructor(log: Logger | undefined, isNodeHeard: () => boolean) {
    this.#log = log;
    this.#isNodeHeard = isNodeHeard;
  }

  /** `cause` completes "waits for". */
  async watch<T>(cause: string, ino: number, waiting: Promise<T>): Promise<T> {
    const sinceMs = performance.now();
    const timer = setInterval(() => this.#report(this.#isNodeHeard() ? cause : "the storage node", ino, sinceMs), LONG_MS).unref();
    try {
      return await waiting;
    } finally {
      clearInterval(timer);
    }
  }

  #report(waitsFor: string, ino: number, sinceMs: number): void {
    const nowMs = performance.now();
    if (nowMs - (this.#loggedAtMs.get(waitsFor) ?? Number.NEGATIVE_INFINITY) < QUIET_MS) return;
    this.#loggedAtMs.set(waitsFor, nowMs);
    this.#log?.warn({ ino, waitsFor, waitedMs: Math.round(nowMs - sinceMs) }, "a call has been waiting for long");
  }
}
