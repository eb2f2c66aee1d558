/**
 * Sessions that lost the node together, and return one after the other. While they keep arriving, the others may be in the same queue,
 * so no timer ends against them. Lustre extends its recovery window in the same way. recoveries.ts decides when a recovery starts.
 *
 * Each session arrives once, so a client that keeps reconnecting prolongs nothing.
 */

/** After a restart or failover, mounts get at least this time to reclaim their locks and open files. Each reconnects within 2 s, but may be busy. */
export const GRACE_MS = 15_000;
/**
 * TCP and the clients double their pauses, so the next session can take as long again as the last one did, and this margin. A few
 * mounts that return at once therefore extend no timer.
 */
const GAP_MARGIN_MS = 1_000;
/** The longest wait for the next session: an attempt to connect that times out, the pause after it, and a slow second attempt. */
const GAP_MAX_MS = 10_000;
/** The longest wait for a first sign that any client can reach the node. */
const UNREACHED_MAX_MS = 60_000;
/** The longest recovery. It is shorter than the 5 minutes after which the calls of the waiting mounts fail. */
const RECOVERY_MAX_MS = 240_000;

export class Recovery<Member> {
  readonly #absent: Set<Member>;
  readonly #expected: number;
  readonly #lostAtMs: number;
  readonly #startedAtMs = performance.now();
  #extendedUntilMs = Number.NEGATIVE_INFINITY;
  #isReached = false;

  /** @param lostAtMs the performance.now() since which the members may have been trying to reach the node */
  constructor(members: Iterable<Member>, lostAtMs: number) {
    this.#absent = new Set(members);
    this.#expected = this.#absent.size;
    this.#lostAtMs = lostAtMs;
  }

  /** Whether sessions have arrived so recently that more may follow. */
  get isExtended(): boolean {
    return performance.now() < this.#extendedUntilMs;
  }

  /** Whether timers must wait. Until a client reaches the node, that delays nobody. */
  get holdsTimers(): boolean {
    return this.isExtended || (!this.#isReached && performance.now() < this.#startedAtMs + UNREACHED_MAX_MS);
  }

  /** `leftMs` holds if no further session arrives. null: the recovery is over. */
  progress(minimumMs: number): { returned: number; expected: number; leftMs: number } | null {
    const untilMs = Math.max(this.#extendedUntilMs, this.#startedAtMs + (this.#isReached ? minimumMs : UNREACHED_MAX_MS));
    const leftMs = Math.ceil(untilMs - performance.now());
    if (leftMs <= 0 || this.#absent.size === 0) return null;
    return { returned: this.#expected - this.#absent.size, expected: this.#expected, leftMs };
  }

  /** Records that some client of the tenant was heard. Returns whether it is the first. */
  noteReached(): boolean {
    const isFirst = !this.#isReached;
    this.#isReached = true;
    return isFirst;
  }

  /** Returns whether the member was absent. */
  noteArrival(member: Member): boolean {
    const wasAbsent = this.#absent.delete(member);
    if (wasAbsent) this.extend();
    return wasAbsent;
  }

  /** Gives the next session time to arrive. */
  extend(): void {
    const nowMs = performance.now();
    const gapMs = Math.min(GAP_MAX_MS, nowMs - this.#lostAtMs + GAP_MARGIN_MS);
    this.#extendedUntilMs = Math.min(nowMs + gapMs, this.#startedAtMs + RECOVERY_MAX_MS);
  }
}
