/**
 * Enforces one quota: a tenant's together with the disk's capacity, or a namespace's. This is the entry to src/node/space.
 *
 * Refusing a write is easy. The difficulty is that kiseki accepts most writes before the owner sees them: a mount returns from write(2)
 * with the bytes in its memory, batches its changes of names, and uploads through other nodes. Such a write must never fail later for lack
 * of space. So whoever accepts writes holds a promise of space, and the owner treats promised space as taken:
 *
 *     0                                                                                limit
 *     |  stored  |  reservations  |  credits  |  headroom  |  allowances  |    free    |  overdraft  |
 *      ---------- never taken back ----------- -- recalled on demand -----
 *
 * Stored       records and chunks. Each shard keeps its sums, and chunk-usage.ts counts a shared chunk once.
 * Reservation  one upload or commit in flight, so that two concurrent ones cannot both take the last bytes. It draws first on its session's
 *              credit, then on free space, and last on the overdraft. commit-space.ts measures a delta for it.
 * Credit       what a mount may accept without asking (space-credits.ts). If it gets no more, write(2) itself fails. An upload names no
 *              namespace, so a mount also holds a namespace credit under each namespace's quota, which the commit uses up
 *              (namespace-quotas.ts). The mount's side of both is src/client/fs/space.
 * Headroom     a fixed amount for each session with write-behind, above its largest backlog. Nobody asks for it, so a create costs no
 *              request. A request that would use it first waits until those sessions have flushed and stopped buffering.
 * Allowance    what another node's chunk servers may store without asking the owner (allowances.ts; held-allowance.ts is that node's side).
 *              A request that needs this space waits for its return.
 * Overdraft    a bounded amount above the limit (overdraft.ts). Freeing space can take some first, above all under a snapshot.
 *
 * Far from a limit, all of these are generous and cost almost no requests. Near it, headroom and allowances are recalled and credits
 * shrink, so the quota fills up to its last bytes, at the price of round trips. Two further bounds protect others:
 *
 * Grant space   the credit and uncommitted uploads of one grant (grant-space.ts), which no namespace's quota covers.
 * Disk reserve  allocated files (disk/disk-reserve.ts), released on a full disk for the requests that free space.
 *
 * Compaction and key rotation also need a loan of spare space (spare-space.ts).
 *
 * Each has a ledger of its own, because each ends differently: a reservation with its request, credit with its session, headroom with a
 * lease, and an allowance with a timer. Only the stored bytes and the limits (limits.ts) outlive the owner.
 */

import type { MaybePromise } from "#common/async/maybe-promise.ts";
import { discard } from "#common/discard.ts";
import { NodeError } from "#common/protocol/errors.ts";
import { COMMIT_ITEMS_MAX, MIB } from "#common/protocol/limits.ts";
import type { ResponseOf } from "#common/protocol/messages.ts";
import type { ChunkStore, PromisedBytes } from "#node/chunks/chunk-store.ts";
import type { Session } from "#node/coherence/sessions/session.ts";
import { CHUNK_DISK_FULL, type DiskSpace } from "#node/disk/disk-space.ts";
import type { Growth } from "#node/metadata/engine.ts";
import { Allowances } from "./allowances.ts";
import type { NamespaceLimits } from "./limits.ts";
import { Overdraft } from "./overdraft.ts";
import { SpaceCredits } from "./space-credits.ts";

/** Credit beyond a session's need is limited to this share of the free space. */
const CREDIT_AHEAD_PART = 1 / 8;
/** One write needs less new credit than this. A refused writer gets the last bytes, because its flush may still copy stored data. */
const WRITE_NEED_MAX_BYTES = 4 * MIB;
/**
 * The headroom for each write-behind session. It has at most two batches of just over 1 MiB, and a new inode takes at least four items of a
 * commit.
 */
const HEADROOM: Usage = { inodes: COMMIT_ITEMS_MAX / 2, bytes: 4 * MIB };
/** A flush may copy stored data into its chunks, beyond its credit in a namespace. Accepted writes must not fail for that. */
const COPIED_MAX_BYTES = 4 * MIB;
/** With less free space on the disk, clients get no write-behind. */
const WRITE_BEHIND_FREE_MIN_BYTES = 256 * MIB;
/**
 * Nobody knows which writes will become records, and most bytes do not. So the metadata disk bounds the free space of a larger chunk store
 * only once it has less than this part free, or less than these bytes.
 */
const METADATA_SHORT_PART = 0.1;
const METADATA_SHORT_BYTES = 1_024 * MIB;
const UNBOUNDED: DiskSpace = { totalBytes: Number.POSITIVE_INFINITY, freeBytes: Number.POSITIVE_INFINITY };

/** The sessions with exclusive leases, counted once for each namespace. */
export interface BufferingSessions {
  count(): number;
  /** Resolves when the sessions have flushed, or their leases have expired. */
  recall(): Promise<void>;
}

/** Space reserved for a write in flight. Call `stored` or `failed`. `failed` does nothing after `stored`. */
export interface Reservation {
  /** Whether the session's credit covered the whole reservation. */
  readonly isPromised: boolean;
  stored(): void;
  failed(): void;
}

export interface Usage {
  inodes: number;
  bytes: number;
}

type Disk = Pick<ChunkStore, "space" | "promised" | "isOwnDisk">;

type CreditBound = (neededBytes: number) => number | Promise<void>;

interface Wanted extends Partial<Growth> {
  /** The size of an upload. */
  readonly chunkBytes?: number;
  /** The size of stored chunks that a commit adds to a namespace. */
  readonly uploadedBytes?: number;
  readonly isBuffered?: boolean;
  /** Whether an allowance covers the write, and ends only after this reservation. */
  readonly isAllowed?: boolean;
}

/** The performance.now() at which each store last refused an upload. A store's tenants share its PromisedBytes. */
const storeFullAtMs = new WeakMap<PromisedBytes, number>();

export class SpaceAccount {
  readonly credits: SpaceCredits;
  readonly allowances = new Allowances();
  /** performance.now() when a session was last refused space that the disk and the limit could have held. */
  refusedAtMs = Number.NEGATIVE_INFINITY;
  /** The account's name in errors, such as "tenant acme". */
  readonly #label: () => string;
  readonly #chunks: Disk;
  readonly #metadataDisk: () => DiskSpace;
  readonly #limits: () => NamespaceLimits;
  readonly #usage: () => MaybePromise<Usage>;
  readonly #bufferingSessions: BufferingSessions;
  /** Inodes and bytes that deltas and chunks in flight will add. */
  readonly #coming = { inodes: 0, bytes: 0 };
  readonly #overdraft = new Overdraft();

  constructor(
    label: () => string,
    chunks: Disk,
    limits: () => NamespaceLimits,
    usage: () => MaybePromise<Usage>,
    bufferingSessions: BufferingSessions,
    metadataDisk: () => DiskSpace = () => UNBOUNDED,
  ) {
    this.#metadataDisk = metadataDisk;
    this.#bufferingSessions = bufferingSessions;
    this.#label = label;
    this.#chunks = chunks;
    this.#limits = limits;
    this.#usage = usage;
    this.credits = new SpaceCredits(chunks.promised);
  }

  /** Call when the store has refused an upload for lack of space. Nothing else shows that a bucket is full. */
  noteStoreFull(): void {
    storeFullAtMs.set(this.#chunks.promised, performance.now());
  }

  /** The performance.now() at which this account last refused space, or its store refused an upload of any tenant. */
  get lackedSpaceAtMs(): number {
    return Math.max(this.refusedAtMs, storeFullAtMs.get(this.#chunks.promised) ?? Number.NEGATIVE_INFINITY);
  }

  #metadataBound(): DiskSpace {
    const disk = this.#metadataDisk();
    return disk.freeBytes < Math.max(METADATA_SHORT_BYTES, disk.totalBytes * METADATA_SHORT_PART) ? disk : UNBOUNDED;
  }

  /** Whether there is headroom for one more write-behind session. */
  get mayBuffer(): boolean {
    if (this.#chunks.space().freeBytes - this.#chunks.promised.bytes < WRITE_BEHIND_FREE_MIN_BYTES) return false;
    if (this.#metadataDisk().freeBytes < WRITE_BEHIND_FREE_MIN_BYTES) return false;
    if (!this.#isLimited(HEADROOM.inodes, HEADROOM.bytes)) return true;
    const used = this.#usage();
    if (!(used instanceof Promise)) return this.#leavesHeadroom(used, { ...HEADROOM, bytes: HEADROOM.bytes + this.allowances.bytes });
    // The next change finds the count done, or gets its error.
    used.catch(discard);
    return false;
  }

  #leavesHeadroom(used: Usage, wanted: Usage): boolean {
    const count = this.#bufferingSessions.count();
    return this.#excess(used, wanted.inodes + count * HEADROOM.inodes, wanted.bytes + count * HEADROOM.bytes) === null;
  }

  /** The bytes below the limit that nothing but allowances has a claim on. */
  unreservedBytes(): MaybePromise<number> {
    if (this.#limits().bytes === undefined) return Number.POSITIVE_INFINITY;
    const used = this.#usage();
    return used instanceof Promise ? used.then(() => this.unreservedBytes()) : this.#unreservedBytes(used);
  }

  #unreservedBytes(used: Usage): number {
    const { bytes: limit = Number.POSITIVE_INFINITY } = this.#limits();
    return limit - used.bytes - this.#coming.bytes - this.credits.bytes - this.#bufferingSessions.count() * HEADROOM.bytes;
  }

  /** Recalls allowances or write-behind if `wanted` would use their space. Await the result and check again; null means proceed. */
  #clearHeadroom(used: Usage | null, wanted: Usage): Promise<void> | null {
    const { allowances } = this;
    if (used !== null && wanted.bytes > 0 && allowances.bytes > 0 && wanted.bytes + allowances.bytes > this.#unreservedBytes(used))
      return allowances.recall();
    return used === null || this.#bufferingSessions.count() === 0 || this.#leavesHeadroom(used, wanted)
      ? null
      : this.#bufferingSessions.recall();
  }

  /** Inodes that may still be created; null without a limit. */
  async freeInodes(): Promise<number | null> {
    const { inodes: limit } = this.#limits();
    return limit === undefined ? null : Math.max(0, limit - (await this.#usage()).inodes - this.#coming.inodes);
  }

  /** The capacity, and the bytes free for this session, which exclude other sessions' credits. */
  async left(session: Uint8Array): Promise<{ totalBytes: number; freeBytes: number }> {
    const { bytes: limit } = this.#limits();
    const used = limit === undefined ? null : await this.#usage();
    const own = this.credits.of(session);
    const { totalBytes, freeBytes } = this.#chunks.space();
    const ofChunks = { totalBytes, freeBytes: Math.max(0, freeBytes - (this.#chunks.promised.bytes - own)) };
    const ofMetadata = this.#metadataBound();
    const disk = ofMetadata.freeBytes < ofChunks.freeBytes ? ofMetadata : ofChunks;
    if (limit === undefined || used === null) return disk;
    const freeOfLimit = limit - used.bytes - (this.credits.bytes - own);
    return { totalBytes: Math.min(disk.totalBytes, limit), freeBytes: Math.max(0, Math.min(disk.freeBytes, freeOfLimit)) };
  }

  /**
   * Sets the session's credit; see the message `credit`. As in reserve, the check and the grant are atomic.
   * `bound` returns the most that the credit may grow by, given the growth that is needed; or a promise, after which it is asked again.
   * @throws NodeError "session_lost"
   */
  async credit(session: Session, bytes: number, needed: number, bound?: CreditBound, mayOverdraw = false): Promise<ResponseOf<"credit">> {
    const response = await this.#credit(session, bytes, needed, bound, mayOverdraw);
    // Without a quota, records use up no credit here, so the credit that a session holds proves no space for more of them.
    const { freeBytes } = this.#metadataBound();
    const maxBytes = Math.min(freeBytes, Math.max(needed, Math.floor(freeBytes * CREDIT_AHEAD_PART)));
    if (response.granted <= maxBytes || bytes === needed) return response;
    if (maxBytes < needed) this.refusedAtMs = performance.now();
    return { ...response, granted: maxBytes, overQuota: false };
  }

  async #credit(
    session: Session,
    bytes: number,
    needed: number,
    bound: CreditBound | undefined,
    mayOverdraw: boolean,
  ): Promise<ResponseOf<"credit">> {
    const { credits } = this;
    const { isOwnDisk } = this.#chunks;
    for (;;) {
      if (session.ended) throw new NodeError("session_lost", "the session has ended; send a new hello");
      const held = credits.of(session.id);
      if (bytes <= held) {
        credits.set(session.id, bytes);
        return { granted: bytes, overQuota: false, isOwnDisk };
      }
      const before = credits.before(session.id);
      const { bytes: limit } = this.#limits();
      const used = limit === undefined ? null : this.#usage();
      if (before !== null || used instanceof Promise) {
        await Promise.all([before, used]);
        continue;
      }
      const quota =
        limit === undefined || used === null ? Number.POSITIVE_INFINITY : limit - used.bytes - this.#coming.bytes - credits.bytes;
      // Other sessions' credits are mostly for chunks, so they do not count against the metadata disk.
      const disk = Math.min(this.#chunks.space().freeBytes - this.#chunks.promised.bytes, this.#metadataBound().freeBytes - held);
      const free = Math.max(0, Math.min(quota, disk));
      // Credit beyond the session's need must not end any session's write-behind, or any allowance.
      const bufferingSessions = used === null ? 0 : this.#bufferingSessions.count();
      const ahead = Math.max(0, Math.min(free, quota - this.allowances.bytes) - 2 * bufferingSessions * HEADROOM.bytes) * CREDIT_AHEAD_PART;
      const wanted = Math.min(bytes - held, Math.max(needed - held, Math.floor(ahead)));
      const allowed = bound?.(needed - held) ?? Number.POSITIVE_INFINITY;
      if (allowed instanceof Promise) {
        await allowed;
        continue;
      }
      const growth = Math.min(wanted, free, allowed);
      // A fallocate that fails must not take the rest of the space from other mounts. The first request after a restart, or one without
      // any advance, may restate the credit for accepted writes, and there every part helps.
      const isFutile = needed - held > Math.max(growth, WRITE_NEED_MAX_BYTES) && bytes > needed && !credits.isAwaited(session.id);
      const lacking = Math.min(bytes, needed) - held;
      const wantsOverdraft = mayOverdraw && limit !== undefined && growth < lacking && lacking <= Math.min(disk, allowed);
      const overdrawn = wantsOverdraft ? this.#overdraft.take(limit, quota, lacking, false) : null;
      const granted = held + (overdrawn !== null ? lacking : isFutile ? 0 : growth);
      const clearing = this.#clearHeadroom(used, { inodes: 0, bytes: granted - held });
      if (clearing !== null) {
        this.#overdraft.giveBack(overdrawn ?? 0);
        await clearing;
        continue;
      }
      credits.set(session.id, granted);
      // The account itself has enough space.
      if (granted < needed && allowed < free) return { granted, overQuota: true, isOwnDisk };
      if (granted < needed && needed <= Math.min(limit ?? needed, this.#chunks.space().totalBytes)) this.refusedAtMs = performance.now();
      return { granted, overQuota: granted < needed && quota <= disk, isOwnDisk };
    }
  }

  /**
   * Reserves space for a write: first from the session's credit, which is never refused, then from the space outside all credits,
   * and last from the overdraft.
   * @throws NodeError "over_quota", "no_space"
   */
  async reserve(session: Uint8Array, want: Wanted): Promise<Reservation> {
    const { inodes = 0, contentBytes = 0, nameBytes = 0, upkeepBytes = 0, chunkBytes = 0, uploadedBytes = 0, isRemoval = false } = want;
    const bytes = contentBytes + nameBytes + upkeepBytes + chunkBytes + uploadedBytes;
    const credited = this.credits.take(session, bytes);
    const rest = bytes - credited;
    const copied = credited > 0 ? Math.min(uploadedBytes, COPIED_MAX_BYTES) : 0;
    const owed = Math.min(rest, contentBytes + uploadedBytes + chunkBytes, this.credits.diverted(session));
    /** The part that must fit below the limit. */
    const checked = Math.max(0, rest - upkeepBytes - copied - owed);
    let overdrawn = 0;
    const { promised } = this.#chunks;
    try {
      for (let isCounted = false; !isCounted;) {
        const used = this.#isLimited(inodes, rest) ? this.#usage() : null;
        if (used instanceof Promise) {
          await used;
          continue;
        }
        const clearing = want.isAllowed === true ? null : this.#clearHeadroom(used, { inodes, bytes: isRemoval ? checked : rest });
        // A batch must not wait: the headroom exists for it, and the recall waits for it.
        if (clearing !== null && want.isBuffered !== true) {
          await clearing;
          continue;
        }
        const limit = used === null ? null : this.#excess(used, inodes, checked);
        if (limit !== null) throw new NodeError("over_quota", `${this.#label()} is limited to ${limit}`);
        if (used !== null && rest > checked) overdrawn = this.#overdraw(used, rest, isRemoval || credited + owed > 0);
        isCounted = true;
      }
      // Records may use the store's reserve.
      if (chunkBytes > 0 && rest > 0 && this.#chunks.space().freeBytes - promised.bytes < rest)
        throw new NodeError("no_space", CHUNK_DISK_FULL);
    } catch (error) {
      if (error instanceof NodeError && (error.code === "over_quota" || error.code === "no_space")) this.refusedAtMs = performance.now();
      this.credits.giveBack(session, credited);
      throw error;
    }
    this.#coming.inodes += inodes;
    this.#coming.bytes += bytes;
    promised.bytes += rest;
    let isOver = false;
    const over = (spent: number): boolean => {
      if (isOver) return false;
      isOver = true;
      this.#coming.inodes -= inodes;
      this.#coming.bytes -= bytes;
      promised.bytes -= spent;
      return true;
    };
    return {
      isPromised: rest === 0,
      stored: () => {
        if (over(bytes)) this.credits.addDiverted(session, Math.min(credited, upkeepBytes) - owed);
      },
      failed: () => {
        if (!over(rest)) return;
        this.credits.giveBack(session, credited);
        this.#overdraft.giveBack(overdrawn);
      },
    };
  }

  /** Returns the part of `bytes` that exceeds the limit. @throws NodeError "over_quota" */
  #overdraw(used: Usage, bytes: number, isUrgent: boolean): number {
    const { bytes: limit } = this.#limits();
    if (limit === undefined) return 0;
    const taken = this.#overdraft.take(limit, limit - used.bytes - this.#coming.bytes - this.credits.bytes, bytes, isUrgent);
    if (taken === null) throw new NodeError("over_quota", `${this.#label()} is limited to ${limit} bytes`);
    return taken;
  }

  #isLimited(inodes: number, bytes: number): boolean {
    const limits = this.#limits();
    return (inodes > 0 && limits.inodes !== undefined) || (bytes > 0 && limits.bytes !== undefined);
  }

  /** Describes the limit that this growth would exceed; null if none. */
  #excess(used: Usage, inodes: number, bytes: number): string | null {
    const limits = this.#limits();
    if (inodes > 0 && limits.inodes !== undefined && used.inodes + this.#coming.inodes + inodes > limits.inodes)
      return `${limits.inodes} inodes`;
    if (bytes > 0 && limits.bytes !== undefined && used.bytes + this.#coming.bytes + this.credits.bytes + bytes > limits.bytes)
      return `${limits.bytes} bytes`;
    return null;
  }
}
