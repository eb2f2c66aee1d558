/**
 * Moves disk space between the pools of one cache directory. Only a pool's own process can evict its chunks, so the others ask it to.
 *
 *     staging      may take all unpinned data of the other pools
 *     insertion    takes its user's unused kept pools, and then unpinned data of a larger pool, until both are of equal size
 *
 * Pinned and staged data never yields. Neither does a pool whose process hangs.
 *
 * They ask through its control socket (POST /yield). Staging asks each pool in proportion to its unpinned data, and a hung one delays each
 * request by 5 s. Sizes include staged data, and count as equal within an eighth. A pool that has yielded does not grow for 10 s.
 */
import { pollUntil } from "#common/async/poll.ts";
import { BLOCK_BYTES, MIB } from "#common/protocol/limits.ts";
import type { ChunkIndex } from "../index/chunk-index.ts";
import { LAYOUT_BYTES } from "../pool/pool.ts";
import { bytesOnDisk, type Space } from "../pool/space.ts";
import type { DiskChunks } from "./disk-chunks.ts";

/** The bytes that are evicted at once. This size bounds the time on the request loop, and is what an insertion asks for. */
const STEP_BYTES = 64 * MIB;
/** A pool responds after this time with what it has freed so far, so that the asker can tell a slow disk from a hung process. */
const YIELD_MS = 2_000;
/** A pool that has yielded does not grow for this long. Otherwise a busy one would take the space back first. */
const HOLD_MS = 10_000;
/** The pause after an insertion has got no space from the others. */
const CLAIM_PAUSE_MS = 5_000;
/** Pools count as equal within this part of the larger one, so that space does not move back and forth. */
const EQUAL_PART = 1 / 8;
const EVICTION_POLL_MS = 5;

export interface Yielded {
  readonly freedBytes: number;
  /** The most that the pool could still free. */
  readonly spareBytes: number;
}

export const NOTHING_YIELDED: Yielded = { freedBytes: 0, spareBytes: 0 };

/** Has the process of another pool call SpaceSharing.yield. Never rejects. */
export type AskPool = (poolPath: string, bytes: number) => Promise<Yielded>;

export interface SpaceSharingParts {
  readonly space: Space;
  readonly index: ChunkIndex;
  readonly chunks: DiskChunks;
  readonly ask: AskPool;
  /** Frees bytes of the filesystem by deleting unused kept pools. Resolves to whether it has deleted any. */
  readonly evictKept: ((bytes: number) => Promise<boolean>) | undefined;
  /** Whether this process may change its pool now. */
  readonly canWrite: () => boolean;
}

export class SpaceSharing {
  readonly #parts: SpaceSharingParts;
  #nextClaimAtMs = 0;

  constructor(parts: SpaceSharingParts) {
    this.#parts = parts;
  }

  /** An upper bound of the space that eviction can free: a file takes up to a page more than its blocks and their sums. */
  get evictableBytes(): number {
    const { index } = this.#parts;
    const bytes = index.totalBytes - index.pinnedBytes;
    const blocksMax = Math.floor(bytes / BLOCK_BYTES) + index.size;
    return bytes + blocksMax * index.sumWords * Uint32Array.BYTES_PER_ELEMENT + index.size * bytesOnDisk(1);
  }

  /** Frees up to `bytes` for another pool. `keepsSlab`: the slab is reserved for a dataset that is being staged. */
  async yield(bytes: number, keepsSlab: boolean): Promise<Yielded> {
    const { space, chunks, canWrite } = this.#parts;
    if (!canWrite()) return NOTHING_YIELDED;
    const keptBytes = keepsSlab ? space.slabBytes : 0;
    const spareSlab = (): number => Math.max(0, space.slabBytes - keptBytes);
    const before = space.usedBytes + spareSlab();
    if (bytes === 0) return { freedBytes: 0, spareBytes: this.evictableBytes + spareSlab() };
    const target = Math.max(0, before - bytes);
    const deadline = performance.now() + YIELD_MS;
    const hasTime = (): boolean => canWrite() && performance.now() < deadline;
    space.holdAt(target, HOLD_MS);
    while (space.usedBytes > target && hasTime()) {
      if (!chunks.evict(Math.min(STEP_BYTES, space.usedBytes - target)) && !chunks.isEvicting) break;
      await pollUntil(() => !chunks.isEvicting || space.usedBytes <= target || !hasTime(), { everyMs: EVICTION_POLL_MS });
    }
    if (!canWrite()) return NOTHING_YIELDED;
    await space.trimInBackground(keptBytes);
    return { freedBytes: Math.max(0, before - space.usedBytes), spareBytes: this.evictableBytes };
  }

  /**
   * Has the other pools free what a staging reservation of `bytes` lacks, each in proportion to its spare bytes. Returns whether they freed
   * any. No pool evicts anything if all of them together have too little.
   */
  async takeForStaging(bytes: number): Promise<boolean> {
    const { space, ask } = this.#parts;
    const { missingBytes, others } = await space.shortage(bytes);
    if (missingBytes <= 0) return false;
    const offers = await Promise.all(others.map(async ({ path }) => ({ path, ...(await ask(path, 0)) })));
    const givers = offers.filter(({ spareBytes }) => spareBytes > 0);
    const totalBytes = givers.reduce((sum, { spareBytes }) => sum + spareBytes, 0);
    if (totalBytes < missingBytes) return false;
    const results = await Promise.all(givers.map(({ path, spareBytes }) => ask(path, Math.ceil((missingBytes / totalBytes) * spareBytes))));
    return results.some(({ freedBytes }) => freedBytes > 0);
  }

  /** Call it when an insertion of `bytes` finds no space. Later insertions get what others yield. Pinned ones take only kept pools. */
  claimShare(bytes: number, isPinned: boolean): void {
    const { space } = this.#parts;
    if (performance.now() < this.#nextClaimAtMs || !space.mayInsert(bytes)) return;
    this.#nextClaimAtMs = Number.POSITIVE_INFINITY;
    void this.#claim(bytes, isPinned)
      // The cache directory is gone or its disk fails, which writes report.
      .catch(() => false)
      .then((hasGained) => {
        this.#nextClaimAtMs = performance.now() + (hasGained ? 0 : CLAIM_PAUSE_MS);
      });
  }

  async #claim(bytes: number, isPinned: boolean): Promise<boolean> {
    const { space, ask, evictKept } = this.#parts;
    const { missingBytes, others, isAtLimit } = await space.shortage(bytes + space.slabBytes + (space.hasLayout ? 0 : LAYOUT_BYTES));
    if (missingBytes <= 0) return true;
    // Free space does not help a cache_dir that has reached its limit.
    if (!isAtLimit && (await evictKept?.(missingBytes)) === true) return true;
    if (isPinned) return false;
    const ownBytes = space.usedBytes;
    for (const { path, reservedBytes } of others.sort((a, b) => b.reservedBytes - a.reservedBytes)) {
      if (reservedBytes - ownBytes <= reservedBytes * EQUAL_PART) break;
      const wanted = Math.min(STEP_BYTES, space.maxBytes - ownBytes, Math.floor((reservedBytes - ownBytes) / 2));
      if ((await ask(path, wanted)).freedBytes > 0) return true;
    }
    return false;
  }
}
