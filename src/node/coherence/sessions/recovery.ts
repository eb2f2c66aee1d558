/**
 * Sessions that lost the node together, and return one after the other. While they keep arriving, the others may be in the same queue,
 * so no timer ends against them. Lustre extends its recovery window in the same way. recoveries.ts decides when a recovery starts.
 *
 * A session extends the recovery with its first request and its first hello, since that request may come late from a connection that the
 * client has given up. A client that keeps reconnecting prolongs nothing.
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
  readonly #withoutHello: Set<Member>;
  readonly #members: ReadonlySet<Member>;
  readonly #lostAtMs: number;
  readonly #startedAtMs = performance.now();
  #extendedUntilMs = Number.NEGATIVE_INFINITY;
  #isReached = false;

  /** @param lostAtMs the performance.now() since which the members may have been trying to reach the node */
  constructor(members: readonly Member[], lostAtMs: number) {
    this.#absent = new Set(members);
    this.#withoutHello = new Set(members);
    this.#members = new Set(members);
    this.#lostAtMs = lostAtMs;
  }

  includes(member: Member): boolean {
    return this.#members.has(member);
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
    return { returned: this.#members.size - this.#absent.size, expected: this.#members.size, leftMs };
  }

  /** Records that some client of the tenant was heard. Returns whether it is the first. */
  noteReached(): boolean {
    const isFirst = !this.#isReached;
    this.#isReached = true;
    return isFirst;
  }

  noteRequest(member: Member): void {
    if (this.#absent.delete(member)) this.extend();
  }

  /** Returns whether this is a member's first hello. */
  noteHello(member: Member): boolean {
    this.#absent.delete(member);
    const isFirst = this.#withoutHello.delete(member);
    if (isFirst) this.extend();
    return isFirst;
  }

  /** Gives the next session time to arrive. */
  extend(): void {
    const nowMs = performance.now();
    const gapMs = Math.min(GAP_MAX_MS, nowMs - this.#lostAtMs + GAP_MARGIN_MS);
    this.#extendedUntilMs = Math.min(nowMs + gapMs, this.#startedAtMs + RECOVERY_MAX_MS);
  }
}
