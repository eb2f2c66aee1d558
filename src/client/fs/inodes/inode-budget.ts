/**
 * The memory limits that the inode caches of all namespaces and snapshots of a mount share (inode-table.ts is one such cache).
 *
 * Above a limit, the cache with the largest product of size and idleness evicts first. So a tree walk replaces its own inodes and those of
 * earlier walks, and leaves the small working set of another project alone.
 */
import { MIB } from "#common/protocol/limits.ts";
import type { Inode } from "./inode.ts";

const LIMITS = {
  /** Cached inodes, about 1 KiB each. */
  inodes: 65_536,
  /** Cached entries of directories, about 150 bytes each. */
  entries: 262_144,
  /** Cached extents, inline data and extended attributes. */
  contentBytes: 32 * MIB,
  /** File id tags of evicted inodes, about 40 bytes each: enough for those that a kernel still references. */
  tags: 262_144,
};
type Amounts = typeof LIMITS;
export type Resource = keyof Amounts;

/** Eviction starts this far above the limit, because each pass first scans the Map slots that the previous pass emptied. */
const EVICTED_AT_ONCE = 1_024;
/** A pass catches up after others have met pinned inodes. Its leases must fit one request. */
const EVICTED_AT_ONCE_MAX = 3 * EVICTED_AT_ONCE;
/** Above their limit, unused files lose their extents down to half. If that is not enough, files in use lose this part of theirs. */
const EVICTED_REGIONS_PART = 1 / 8;
/** Idleness is counted in the mount's new inodes. After this many, a cache weighs twice its size. */
const IDLE_INODES = 8_192;
/**
 * Forces a garbage collection (30 ms) after this many new inodes, which leave about 4 KiB of garbage each. The engine would wait until its
 * heap, including the cache, has doubled: with a 256 MiB cache, a tree walk accumulates 300 MiB of garbage.
 */
const INODES_BEFORE_COLLECTING = 16_384;
/** Under any memory limit, the cache holds two listings of 4,096 entries, and two of the largest records. */
const SCALE_MIN = 1 / 8;

/** Implemented by InodeTable. */
export interface BudgetedCache {
  readonly used: Readonly<Amounts>;
  /** InodeBudget.now at its last use. */
  readonly usedAt: number;
  evictInodes(count: number): void;
  evictTags(count: number): void;
  evictEntries(isEnough: () => boolean, except: Inode): void;
  evictUnusedContents(isEnough: () => boolean): void;
  evictRegions(isEnough: () => boolean, part: number): void;
}

export function noAmounts(): Amounts {
  return { inodes: 0, entries: 0, contentBytes: 0, tags: 0 };
}

export class InodeBudget {
  /** The sums over all caches, which keep them current. */
  readonly used = noAmounts();
  /** A logical time: the number of inodes that were ever added. */
  now = 0;
  readonly #limits: Amounts;
  readonly #collectAfter: number;
  readonly #caches: BudgetedCache[] = [];
  #evictedAt = 0;
  #newSinceCollection = 0;
  /** The smallest size of the cached extents that was seen since their last eviction. */
  #contentsLowBytes = 0;

  /** `memoryScale` lowers the limits in a small cgroup. It spares the entries, because one large directory needs half of them. */
  constructor(tags = LIMITS.tags, memoryScale = 1) {
    const scaled = (amount: number): number => Math.floor(amount * Math.max(SCALE_MIN, memoryScale));
    this.#limits = { ...LIMITS, inodes: scaled(LIMITS.inodes), contentBytes: scaled(LIMITS.contentBytes), tags };
    this.#collectAfter = scaled(INODES_BEFORE_COLLECTING);
  }

  join(cache: BudgetedCache): void {
    this.#caches.push(cache);
  }

  /** Makes space for the inode that `growing` has just added. `garbage`: the garbage that it left, in units of one fetched inode. */
  admit(growing: BudgetedCache, garbage: number): void {
    this.now++;
    if (this.used.inodes > this.#limits.inodes + EVICTED_AT_ONCE && this.now >= this.#evictedAt + EVICTED_AT_ONCE) {
      this.#evictedAt = this.now;
      this.#evictExcess("inodes", growing, (cache, count) => cache.evictInodes(count));
      this.#evictExcess("tags", growing, (cache, count) => cache.evictTags(count));
    }
    this.trimContents();
    this.#newSinceCollection += garbage;
    if (this.#newSinceCollection < this.#collectAfter) return;
    this.#newSinceCollection = 0;
    Bun.gc(true);
  }

  /** No cache loses more than half in one pass, because running calls use its newest inodes. */
  #evictExcess(resource: Resource, growing: BudgetedCache, evict: (cache: BudgetedCache, count: number) => void): void {
    let excess = Math.min(this.used[resource] - this.#limits[resource], EVICTED_AT_ONCE_MAX);
    for (const cache of this.#evictionOrder(resource, growing)) {
      if (excess <= 0) return;
      const count = Math.min(excess, Math.floor(cache.used[resource] / 2));
      evict(cache, count);
      excess -= count;
    }
  }

  /** Evicts cached extents and inline data above the limit, and those of files in use last. */
  trimContents(): void {
    const { used } = this;
    const maxBytes = this.#limits.contentBytes;
    // Without this growth between two passes, extents that cannot be evicted would make each miss evict all others.
    const stepBytes = maxBytes * EVICTED_REGIONS_PART;
    this.#contentsLowBytes = Math.min(this.#contentsLowBytes, used.contentBytes);
    if (used.contentBytes <= Math.max(maxBytes, this.#contentsLowBytes + stepBytes)) return;
    const caches = this.#heaviestFirst("contentBytes");
    for (const cache of caches) cache.evictUnusedContents(() => used.contentBytes <= maxBytes / 2);
    for (const cache of caches) cache.evictRegions(() => used.contentBytes <= maxBytes - stepBytes, EVICTED_REGIONS_PART);
    this.#contentsLowBytes = used.contentBytes;
  }

  /** Evicts cached directory entries above the limit, down to half. */
  trimDirectories(except: Inode): void {
    const max = this.#limits.entries;
    if (this.used.entries <= max) return;
    for (const cache of this.#heaviestFirst("entries")) cache.evictEntries(() => this.used.entries <= max / 2, except);
  }

  /** A growing cache comes last until it has half of the budget. Among many small ones, it would evict a listing before its use. */
  #evictionOrder(resource: Resource, growing: BudgetedCache): BudgetedCache[] {
    const caches = this.#heaviestFirst(resource);
    return growing.used[resource] > this.#limits[resource] / 2 ? caches : [...caches.filter((cache) => cache !== growing), growing];
  }

  #heaviestFirst(resource: Resource): BudgetedCache[] {
    const weightOf = ({ used, usedAt }: BudgetedCache): number => used[resource] * (this.now - usedAt + IDLE_INODES);
    return this.#caches.filter(({ used }) => used[resource] > 0).sort((a, b) => weightOf(b) - weightOf(a));
  }
}
