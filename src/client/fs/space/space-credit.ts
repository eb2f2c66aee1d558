/**
 * The space that the node has reserved for this mount, so that a write that write(2) has accepted cannot fail later for lack of space. It
 * is requested in portions, one round trip for many writes, and the next portion is requested when half is used.
 *
 * The local figure never exceeds the node's: all data that leaves the buffers counts as used, even if it was discarded. Each request
 * restates the mount's need, which corrects the difference.
 */
import { discard } from "#common/discard.ts";
import { MIB } from "#common/protocol/limits.ts";
import type { RequestOf, ResponseOf } from "#common/protocol/messages.ts";
import { FsError } from "../posix/errno.ts";
import { toFsError } from "../shard/node-calls.ts";

/** The credit that is requested beyond the need. At 500 MiB/s that is four requests a second, each with 250 ms for its response. */
const PORTION_BYTES = 256 * MIB;
/** After a smaller grant nothing is requested ahead: the node is nearly full, and each request would return less. */
const AHEAD_MIN_BYTES = 32 * MIB;
/** Unused credit is returned to the node after this time. */
const IDLE_MS = 2_000;

/** An upper bound, in bytes, on the node space for data that is accepted or reserved but not stored. */
export interface Owed {
  readonly bytes: number;
  /** The part for written data. The rest is reserved by fallocate. */
  readonly writtenBytes: number;
  /** The running total of bytes that are no longer owed. */
  readonly settledBytes: number;
}

/** Sends `credit` or `namespaceCredit`. */
type CreditRequest = (request: RequestOf<"credit">) => Promise<ResponseOf<"credit">>;

export class SpaceCredit {
  readonly #request: CreditRequest;
  /** Whose quota it is. */
  readonly #holder: "tenant" | "namespace";
  readonly #owed: Owed;
  /** The last grant, plus settledBytes at the time of its request. */
  #grantedUntil = 0;
  #asking: Promise<void> | null = null;
  /** The spare credit after the last response. */
  #lastSpare = 0;
  /** The node may hold credit for this mount. */
  #mayHold = false;
  /** Why the last grant was less than the need; null if it sufficed. */
  #refusal: FsError | null = null;
  #usedAtMs = 0;
  /** The performance.now() since which the credit includes space that fallocate no longer needs, or null if it has none. */
  #surplusSinceMs: number | null = null;
  #isOwnDisk = false;
  /** The number of insufficient grants. Each invalidates cached statfs results. */
  refusals = 0;

  constructor(request: CreditRequest, owed: Owed, holder: "tenant" | "namespace") {
    this.#request = request;
    this.#holder = holder;
    this.#owed = owed;
  }

  /** Bytes that can be accepted without a request. Negative if more is owed than was granted. */
  get spare(): number {
    return this.#grantedUntil - this.#owed.settledBytes - this.#owed.bytes;
  }

  /** All owed data has space on the node's own disk. An object store guarantees nothing: it can be full, or down while the node is up. */
  get isGuaranteed(): boolean {
    return this.#isOwnDisk && this.spare >= 0;
  }

  /** Call it after accepting a write. Requests the next portion when half is used. */
  used(): void {
    this.#usedAtMs = performance.now();
    if (this.#asking !== null || this.#lastSpare < AHEAD_MIN_BYTES || this.spare >= this.#lastSpare / 2) return;
    this.#ask(0).catch(discard);
  }

  /** Records that a reservation has shrunk or was refused, so rest() can return the excess. */
  released(): void {
    this.#mayHold = true;
    this.#usedAtMs = performance.now();
    this.#surplusSinceMs ??= this.#usedAtMs;
  }

  /**
   * Requests credit for `bytes` more. The caller must recheck `spare`. With `mayOverdraw`, it may come from the quota's overdraft.
   * @throws FsError EDQUOT, ENOSPC, or if the node is unreachable
   */
  async obtain(bytes: number, mayOverdraw = false): Promise<void> {
    if (this.#asking !== null) {
      await this.#asking;
      if (this.spare >= bytes) return;
    }
    await this.#ask(bytes, mayOverdraw);
    if (this.spare < bytes && this.#refusal !== null) throw this.#refusal;
  }

  /** Returns credit to the node that has not been used for this long. A former reservation can be of any size, so writes do not keep it. */
  rest(idleMs = IDLE_MS): void {
    if (this.#asking !== null || !this.#mayHold) return;
    const dueMs = performance.now() - idleMs;
    const isIdle = this.#owed.writtenBytes === 0 && this.#usedAtMs <= dueMs;
    const hasSurplus = this.#surplusSinceMs !== null && this.#surplusSinceMs <= dueMs && this.spare > 0;
    if (!isIdle && !hasSurplus) return;
    this.#surplusSinceMs = null;
    this.#set(0).then(() => {
      // A write or a release during the request leaves more to return.
      if (isIdle && this.#asking === null && this.#usedAtMs <= dueMs) this.#mayHold = false;
    }, discard);
  }

  /** Restates the credit on a new connection. A restarted node has forgotten it, and grants no more until every mount has done so. */
  declare(): void {
    // A request in flight is resent, and restates the credit itself.
    if (this.#asking === null) this.#set(Math.max(0, this.spare)).catch(discard);
  }

  /** Concurrent requests are serialized. */
  #ask(bytes: number, mayOverdraw = false): Promise<void> {
    return this.#alone(async () => {
      const owed = this.#owed.bytes;
      const settled = this.#owed.settledBytes;
      const needed = owed + bytes;
      this.#mayHold = true;
      const wanted = needed + Math.max(0, this.spare) + PORTION_BYTES;
      const { granted, overQuota } = await this.#call({ bytes: wanted, needed, ...(mayOverdraw && { mayOverdraw }) });
      this.#grantedUntil = Math.max(this.#grantedUntil, granted + settled);
      this.#lastSpare = Math.max(0, this.spare);
      // The write that asked may still wait for its other credit.
      this.#usedAtMs = performance.now();
      this.#refusal = granted >= needed ? null : refusal(overQuota, this.#holder);
      if (this.#refusal !== null) this.refusals++;
    });
  }

  /** Sets the credit to at most `spare` bytes beyond the amount owed. */
  #set(spare: number): Promise<void> {
    return this.#alone(async () => {
      const owed = this.#owed.bytes;
      const settled = this.#owed.settledBytes;
      this.#grantedUntil = owed + settled + spare;
      this.#lastSpare = spare;
      const { granted } = await this.#call({ bytes: owed + spare, needed: owed });
      this.#grantedUntil = Math.min(this.#grantedUntil, granted + settled);
    });
  }

  async #alone(work: () => Promise<void>): Promise<void> {
    while (this.#asking !== null) await this.#asking;
    const asking = work().finally(() => {
      this.#asking = null;
    });
    this.#asking = asking.catch(discard);
    await asking;
  }

  async #call(request: RequestOf<"credit">): Promise<{ granted: number; overQuota: boolean }> {
    try {
      const response = await this.#request(request);
      this.#isOwnDisk = response.isOwnDisk;
      return response;
    } catch (error) {
      throw toFsError(error, "reserving space");
    }
  }
}

function refusal(overQuota: boolean, holder: string): FsError {
  return overQuota ? new FsError("EDQUOT", `the ${holder}'s quota is exhausted`) : new FsError("ENOSPC", "the storage node is full");
}
