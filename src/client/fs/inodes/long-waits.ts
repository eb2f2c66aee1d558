/** Tracks the waits of calls and logs the long ones, so that a job which hangs shows what it waits for. */
import type { Logger } from "#common/log.ts";

/** A wait is logged after this time, which is longer than a failover, or the expiry of a dead mount's leases. */
const LONG_MS = 10_000;
/** Each cause is logged once in this time: all ranks of a job tend to wait together. */
const QUIET_MS = 60_000;

/** Each cause completes "waits for", and has its kind. A full "buffer" of the mount empties as fast as the store and the node allow. */
const KINDS = {
  "a lock": "lock",
  "a range that another mount holds": "recall",
  "the size that other mounts have written": "recall",
  "the flush of another mount": "recall",
  "its turn to flush": "recall",
  "an upload": "store",
  "credit for space on the node": "space",
  "space in the write buffer": "buffer",
  "space in the journal": "buffer",
  "space in L1": "buffer",
} as const;
export type WaitCause = keyof typeof KINDS;
export type WaitKind = (typeof KINDS)[WaitCause];

export class LongWaits {
  readonly #waits = new Set<{ readonly cause: WaitCause; readonly ino: number }>();
  readonly #log: Logger | undefined;
  readonly #isNodeHeard: () => boolean;
  readonly #loggedAtMs = new Map<string, number>();

  constructor(log: Logger | undefined, isNodeHeard: () => boolean) {
    this.#log = log;
    this.#isNodeHeard = isNodeHeard;
  }

  /** The kinds of the present waits of an inode. */
  kindsOf(ino: number): Set<WaitKind> {
    return new Set([...this.#waits].flatMap((wait) => (wait.ino === ino ? KINDS[wait.cause] : [])));
  }

  async watch<T>(cause: WaitCause, ino: number, waiting: Promise<T>): Promise<T> {
    const sinceMs = performance.now();
    const timer = setInterval(() => this.#report(this.#isNodeHeard() ? cause : "the storage node", ino, sinceMs), LONG_MS).unref();
    const wait = { cause, ino };
    this.#waits.add(wait);
    try {
      return await waiting;
    } finally {
      clearInterval(timer);
      this.#waits.delete(wait);
    }
  }

  #report(waitsFor: string, ino: number, sinceMs: number): void {
    const nowMs = performance.now();
    if (nowMs - (this.#loggedAtMs.get(waitsFor) ?? Number.NEGATIVE_INFINITY) < QUIET_MS) return;
    this.#loggedAtMs.set(waitsFor, nowMs);
    this.#log?.warn({ ino, waitsFor, waitedMs: Math.round(nowMs - sinceMs) }, "a call has been waiting for long");
  }
}
