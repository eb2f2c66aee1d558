/**
 * A miss: fills cells of L1 with blocks from L2 or from a node. One per mount.
 *
 * pin() is the only way to get blocks that may be missing. prefetch() starts the same fetches without waiting for them. A block is fetched
 * once however many readers want it: later ones pin the cell of the running fetch.
 */

import type { DiskCache } from "#client/cache/disk/disk-cache.ts";
import type { BlockArena } from "#client/cache/memory/block-arena.ts";
import { ReadStats } from "#client/cache/read-stats.ts";
import { TieredReads } from "#client/cache/tiered-reads.ts";
import { blockBytes, blockCount } from "#client/crypto/chunk-seal.ts";
import { discard } from "#common/discard.ts";
import { DiskStallError } from "#common/process/system/stall-watch.ts";
import { BLOCK_BYTES, CHUNK_MAX_BYTES, DEMAND_BLOCKS_MAX } from "#common/protocol/limits.ts";
import type { Segment } from "../inodes/segment.ts";
import type { ChunkSource } from "../records/composition.ts";
import type { ContentTransfer } from "../shard/chunk-transfer.ts";
import { toFsError } from "../shard/node-calls.ts";

/** A block that a read needs. */
export interface BlockWant {
  source: ChunkSource;
  block: number;
}

export interface FetchMode {
  /** Whether the fetch bypasses the mount's caches (O_DIRECT). */
  readonly isDirect: boolean;
  /** See ChunkTransfer.get. */
  readonly isStream: boolean;
}

/** A chunk that perhaps only this mount's memory has. */
export interface UnsentContent {
  readonly source: ChunkSource;
  /** Resolves when the owner holds the chunk. @throws FsError */
  hold(): Promise<unknown>;
}

/** Neighbouring blocks of one chunk, which take one request. */
interface Run {
  readonly source: ChunkSource;
  readonly first: number;
  readonly cells: number[];
}

interface Fetch extends Run {
  /** Resolves when the cells have their content. */
  readonly done: Promise<void>;
}

/** Blocks that stay in their cells until release(). */
export class PinnedBlocks {
  readonly #arena: BlockArena;
  /** The pinned cells, by the chunk's key, then by block. The arrays have holes. */
  readonly #cells = new Map<string, number[]>();
  readonly #pinned: number[] = [];

  constructor(arena: BlockArena) {
    this.#arena = arena;
  }

  /** Lists a block that gets its cell later. Returns false if it is listed already. */
  expect({ source: { key }, block }: BlockWant): boolean {
    const cells = this.#cells.get(key) ?? [];
    if (cells[block] !== undefined) return false;
    cells[block] = NO_CELL;
    this.#cells.set(key, cells);
    return true;
  }

  /** Takes over a pin of the cell of a listed block. */
  add({ source: { key }, block }: BlockWant, cell: number): void {
    (this.#cells.get(key) as number[])[block] = cell;
    this.#pinned.push(cell);
  }

  cellOf({ key }: ChunkSource, block: number): number | undefined {
    return this.#cells.get(key)?.[block];
  }

  release(): void {
    this.#cells.clear();
    this.#arena.unpinAll(this.#pinned.splice(0));
  }
}

const NO_CELL = -1;
/** Prefetching stops when less than this fraction of L1 is available, which leaves cells for reads that wait. */
const DEMAND_PART = 1 / 4;
/** In bypass mode and for O_DIRECT, unused read-ahead is kept for one to two times this long. */
const UNREAD_MS = 1_000;
/** O_DIRECT read-ahead has its own keys in L1: direct reads see no cached blocks, and other reads see none of these. */
const DIRECT_PREFIX = "O_DIRECT ";

export class BlockFetcher {
  readonly arena: BlockArena;
  readonly transfer: ContentTransfer;
  /** L1 caches reads and writes (cache_mode other than bypass). */
  readonly caches: boolean;
  readonly reads = new ReadStats();
  /** Segments that buffered records reference, until their batch is settled. ../write/write-buffer.ts maintains it. */
  readonly unsent = new Map<Segment, UnsentContent>();
  readonly tiers: TieredReads;
  /** The running fetches whose blocks L1 will keep, by the chunk's key in L1. A chunk has few at a time. */
  readonly #fetches = new Map<string, Fetch[]>();
  /** A flag for each cell: 1 if it was prefetched, and no reader has used it yet. */
  readonly #isPrefetched: Uint8Array;
  readonly #unreadMs: number;
  #expiryTimer: ReturnType<typeof setTimeout> | null = null;

  constructor(
    arena: BlockArena,
    transfer: ContentTransfer,
    options: { caches: boolean; disk?: DiskCache | null; unreadMs?: number | undefined },
  ) {
    this.arena = arena;
    this.transfer = transfer;
    this.caches = options.caches;
    this.#unreadMs = options.unreadMs ?? UNREAD_MS;
    this.tiers = new TieredReads(
      options.disk ?? null,
      (ref, first, cells, isStream) => transfer.get(ref, first, cells, isStream),
      this.reads,
    );
    this.#isPrefetched = new Uint8Array(arena.cellCount);
  }

  /** Pins all these blocks, and fetches those that L1 lacks. See FetchMode. @throws FsError */
  async pin(wants: readonly BlockWant[], isDirect: boolean, isStream = false): Promise<PinnedBlocks> {
    const { arena } = this;
    if (isDirect && this.unsent.size > 0) await this.#sendUnsent(wants);
    const pinned = new PinnedBlocks(arena);
    const blocks = wants.filter((want) => pinned.expect(want));
    // Take all cells at once, while holding none: readers that each held some and waited for more would deadlock.
    const absentCount = this.#countAbsent(blocks, isDirect);
    let spare = arena.tryTake(absentCount) ?? (await arena.take(absentCount));
    if (absentCount < blocks.length && this.#countAbsent(blocks, isDirect) > absentCount) {
      // Some blocks were evicted meanwhile.
      arena.unpinAll(spare);
      spare = await arena.take(blocks.length);
    }
    const runs: Run[] = [];
    const joined: Promise<void>[] = [];
    for (const want of blocks) {
      const key = cacheKey(want.source, isDirect);
      const fetch = this.#fetchOf(key, want.block);
      let cell = fetch?.cells[want.block - fetch.first] ?? arena.find(key, want.block);
      if (cell === NO_CELL) {
        cell = spare.shift() as number;
        addToRuns(runs, want, cell, DEMAND_BLOCKS_MAX);
      } else {
        arena.pin(cell);
        if (!isDirect) this.countHit(cell);
        if (fetch !== undefined && fetch.done !== joined.at(-1)) joined.push(fetch.done);
      }
      pinned.add(want, cell);
    }
    arena.unpinAll(spare);
    const own = runs.map((run) => this.#fetch(run, { isDirect, isStream }, this.caches && !isDirect));
    // All fetches must end before the cells are released.
    const results = await Promise.allSettled(own.concat(joined));
    const failed = results.find((result) => result.status === "rejected");
    if (failed === undefined) return pinned;
    pinned.release();
    // The failure of a prefetch, or of another reader's fetch, is not this reader's.
    if (results.indexOf(failed) >= own.length || failed.reason instanceof DiskStallError) return await this.pin(wants, isDirect, isStream);
    throw toFsError(failed.reason, "fetching a chunk");
  }

  /**
   * Fetches bytes [start, end) of a chunk if memory is free. In bypass mode and for O_DIRECT, the blocks stay until they are read or expire.
   * Never rejects: failures are left to the later read.
   */
  async prefetch(source: ChunkSource, start: number, end: number, mode: FetchMode): Promise<void> {
    const { isDirect } = mode;
    const key = cacheKey(source, isDirect);
    const runs: Run[] = [];
    for (let block = Math.floor(start / BLOCK_BYTES); block < blockCount(end); block++) {
      if (!this.isAbsent(key, block)) continue;
      const cell = this.#takeSpareCell();
      if (cell === NO_CELL) break;
      // No reader waits for the first block, so one request may take a whole chunk.
      addToRuns(runs, { source, block }, cell, CHUNK_MAX_BYTES / BLOCK_BYTES);
    }
    const fetches = runs.map(async (run) => {
      const done = this.#fetch(run, mode, true);
      for (const cell of run.cells) this.#isPrefetched[cell] = 1;
      await done.catch(discard);
      this.arena.unpinAll(run.cells);
      if (isDirect || !this.caches) this.#expireLater();
    });
    await Promise.all(fetches);
  }

  /** Adds an empty cell to L1 under this key, for region records. Returns it, or null if reads need the memory. */
  addSpareCell(key: string): number | null {
    const cell = this.#takeSpareCell();
    if (cell === NO_CELL) return null;
    this.arena.publish(cell, key, 0, 1);
    this.arena.unpin(cell);
    if (!this.caches) this.#expireLater();
    return cell;
  }

  #takeSpareCell(): number {
    const { arena } = this;
    return arena.availableCount < arena.cellCount * DEMAND_PART ? NO_CELL : (arena.tryTake(1)?.[0] ?? NO_CELL);
  }

  #countAbsent(wants: readonly BlockWant[], isDirect: boolean): number {
    let count = 0;
    for (const { source, block } of wants) if (this.isAbsent(cacheKey(source, isDirect), block)) count++;
    return count;
  }

  /** The block is neither cached nor being fetched. A cached one becomes the most recently used. */
  isAbsent(key: string, block: number): boolean {
    return this.arena.find(key, block) === NO_CELL && this.#fetchOf(key, block) === undefined;
  }

  #fetchOf(key: string, block: number): Fetch | undefined {
    return this.#fetches.get(key)?.find(({ first, cells }) => first <= block && block < first + cells.length);
  }

  /** Uploads the unsent chunks that a direct read needs. @throws FsError */
  async #sendUnsent(wants: readonly BlockWant[]): Promise<void> {
    for (const unsent of this.unsent.values()) if (wants.some(({ source }) => source.key === unsent.source.key)) await unsent.hold();
  }

  /** Fills pinned cells. If `isShared`, other readers can join the fetch, and L1 then caches the blocks. The caller keeps its pins. */
  #fetch(run: Run, { isDirect, isStream }: FetchMode, isShared: boolean): Promise<void> {
    const { source, first, cells } = run;
    for (const cell of cells) this.#isPrefetched[cell] = 0;
    const read = this.#read(run, { isDirect, isStream });
    if (!isShared) return read;
    const key = cacheKey(source, isDirect);
    const fetches = this.#fetches.get(key) ?? [];
    const end = async (): Promise<void> => {
      try {
        await read;
        // A wipe has forgotten the fetch.
        if (this.#fetches.get(key) !== fetches) return;
        const blocks = blockCount(source.ref.bytes);
        for (let i = 0; i < cells.length; i++) this.arena.publish(cells[i] as number, key, first + i, blocks);
      } finally {
        fetches.splice(fetches.indexOf(fetch), 1);
        if (fetches.length === 0 && this.#fetches.get(key) === fetches) this.#fetches.delete(key);
      }
    };
    const fetch: Fetch = { source, first, cells, done: end() };
    fetches.push(fetch);
    this.#fetches.set(key, fetches);
    return fetch.done;
  }

  #read({ source: { ref, key }, first, cells }: Run, { isDirect, isStream }: FetchMode): Promise<void> {
    for (const [segment, unsent] of this.unsent) {
      if (unsent.source.key !== key || (isDirect && segment.stored !== null)) continue;
      const { blocks } = segment;
      for (const [i, cell] of cells.entries()) this.arena.bytes(cell).set(blocks[first + i] as Uint8Array);
      return Promise.resolve();
    }
    const isCached = this.caches && !isDirect;
    return isCached ? this.tiers.read(ref, first, cells, isStream) : this.tiers.readDirect(ref, first, cells, isStream);
  }

  /** Expires unused read-ahead that must not be cached, and zeroes the cells that streams have left. */
  #expireLater(): void {
    this.#expiryTimer ??= setTimeout(() => {
      this.#expiryTimer = null;
      const hasSpent = this.arena.zeroIdleSpent();
      if (this.arena.forgetStale((key) => !this.caches || key.startsWith(DIRECT_PREFIX)) > 0 || hasSpent) this.#expireLater();
    }, this.#unreadMs).unref();
  }

  /** Evicts pinned cells whose blocks L1 is not to keep. A stream's next blocks overwrite them, so they are zeroed only after it ends. */
  evict(cells: readonly number[], isStream: boolean): void {
    for (const cell of cells) {
      if (isStream) this.arena.spend(cell);
      else this.arena.forget(cell);
    }
    if (isStream) this.#expireLater();
  }

  /** Evicts a chunk that a stream has written, so that its next blocks reuse the cells. */
  evictWritten({ key, ref }: ChunkSource): void {
    const cells = Array.from({ length: blockCount(ref.bytes) }, (_, block) => this.arena.find(key, block)).filter((cell) => cell >= 0);
    for (const cell of cells) this.arena.pin(cell);
    this.evict(cells, true);
    this.arena.unpinAll(cells);
  }

  /** Counts an L1 hit. The first use after a prefetch is not one: that block was counted for its source tier. */
  countHit(cell: number): void {
    if (this.#isPrefetched[cell] === 1) this.#isPrefetched[cell] = 0;
    else this.reads.l1Hits++;
  }

  /** Empties L1, including fetches in flight. Returns the bytes dropped. */
  wipe(): number {
    this.#fetches.clear();
    return this.arena.wipe() * BLOCK_BYTES;
  }

  /** The bytes of a cell that holds block `block` of a chunk. */
  blockView(source: ChunkSource, block: number, cell: number): Uint8Array {
    return this.arena.bytes(cell).subarray(0, blockBytes(source.ref.bytes, block));
  }
}

/** A chunk's key in L1. */
export function cacheKey({ key }: ChunkSource, isDirect: boolean): string {
  return isDirect ? DIRECT_PREFIX + key : key;
}

function addToRuns(runs: Run[], { source, block }: BlockWant, cell: number, blocksMax: number): void {
  // The records of several writers alternate between their chunks.
  const last = runs.findLast((run) => run.source.key === source.key);
  if (last !== undefined && last.first + last.cells.length === block && last.cells.length < blocksMax) last.cells.push(cell);
  else runs.push({ source, first: block, cells: [cell] });
}
