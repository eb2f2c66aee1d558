/**
 * Prefetches for a directory pass, which reads most small files of a directory in any order. From the second miss in a directory on, each
 * miss also fetches region 0 of some siblings, and of more each time. sibling-chunks.ts then fetches the data that is not in these records.
 */

import { maxOf } from "#common/arrays.ts";
import { CHUNK_MAX_BYTES } from "#common/protocol/limits.ts";
import { type DirectoryEntry, LOOKUPS_BEFORE_LISTING } from "../inodes/directory.ts";
import type { Inode } from "../inodes/inode.ts";
import type { NamespaceCache } from "../inodes/namespace.ts";
import { REGION_BYTES } from "../posix/offsets.ts";
import { SMALL_FILE_MAX_BYTES } from "../read/access-pattern.ts";
import type { BlockFetcher } from "../read/fetch.ts";
import { INLINE_FILE_MAX_BYTES, type SmallFiles } from "../read/small-files.ts";
import type { ChunkSource } from "../records/composition.ts";
import type { PrefetchBudget } from "./budget.ts";
import { LIMITS } from "./limits.ts";
import { SiblingChunks } from "./sibling-chunks.ts";

const FILES_MAX = maxOf(LIMITS.siblings.filesByMiss);
/** About the size of a region record whose data is in chunks. */
const EXTENTS_BYTES = 512;

/** A pass through a directory, which prefetches each file at most once. */
interface Pass {
  /** Directory.resets when the pass began. */
  readonly resets: number;
  /** The inode numbers that the pass has yet to visit, or null if it is complete. */
  numbers: Iterator<number, undefined> | null;
  /** Files that a read has fetched before the pass reached them. */
  readonly read: Set<number>;
  missCount: number;
}

export class SiblingPrefetch {
  readonly #smallFiles: SmallFiles;
  readonly #budget: PrefetchBudget;
  readonly #chunks: SiblingChunks<Inode>;
  readonly #passes = new WeakMap<Inode, Pass>();

  constructor(fetcher: BlockFetcher, smallFiles: SmallFiles, budget: PrefetchBudget) {
    this.#smallFiles = smallFiles;
    this.#budget = budget;
    this.#chunks = new SiblingChunks(fetcher, budget);
  }

  /** Records a read of the start of a file. */
  onRead(file: Inode): void {
    if (hasSmallChunk(file)) this.#chunks.onRead(file, Number(file.size));
  }

  onReadWhole(file: Inode): void {
    if (hasLargeChunk(file)) this.#chunks.onReadLarge(file, Number(file.size));
  }

  /** A read has had to request the file's record. */
  onRecordMiss(namespace: NamespaceCache, file: Inode): void {
    void this.#fetch(namespace, this.#siblingsOf(namespace, file));
  }

  /** Prefetches the first files of a directory that a walk is about to reach. */
  startPass(namespace: NamespaceCache, dir: Inode): void {
    const pass = this.#passOf(namespace, dir);
    if (pass !== null) void this.#fetch(namespace, this.#nextFiles(namespace, pass, FILES_MAX));
  }

  async #fetch(namespace: NamespaceCache, files: readonly Inode[]): Promise<void> {
    if (files.length === 0) return;
    const bytes = files.reduce((sum, file) => sum + recordBytes(file), 0);
    await this.#budget.whileRequested(bytes, this.#smallFiles.prefetch(namespace, files));
    const chunkOf = (file: Inode): ChunkSource | null => this.#unreadChunk(namespace, file);
    this.#chunks.offer(files.filter(hasSmallChunk), chunkOf);
    this.#chunks.offerLarge(files.filter(hasLargeChunk), chunkOf);
  }

  /** The chunk that holds all of a file whose record no read has used yet. */
  #unreadChunk(namespace: NamespaceCache, file: Inode): ChunkSource | null {
    if (file.regionPlace?.isUnread !== true || file.size > CHUNK_MAX_BYTES || !namespace.isCurrent(file)) return null;
    this.#smallFiles.adoptCached(namespace, file);
    if (!file.content.isRegionKnown(0)) return null;
    let chunk: ChunkSource | null = null;
    file.content.visit(0, 0, Number(file.size), (start, end, extent) => {
      if (extent?.source.kind === "chunk" && extent.source.ref.bytes === end - start && end - start === file.size) chunk = extent.source;
    });
    return chunk;
  }

  #siblingsOf(namespace: NamespaceCache, inode: Inode): Inode[] {
    const dir = inode.foundIn;
    const pass = dir === null ? null : this.#passOf(namespace, dir);
    if (dir === null || pass === null) return [];
    if (pass.numbers === null) {
      if (++pass.missCount >= LIMITS.siblings.missesBeforeNextPass) this.#passes.delete(dir);
      return [];
    }
    pass.read.add(inode.number);
    if (this.#budget.spareBytes < recordBytes(inode)) {
      this.#budget.missed(recordBytes(inode));
      return [];
    }
    return this.#nextFiles(namespace, pass, LIMITS.siblings.filesByMiss[pass.missCount++] ?? FILES_MAX);
  }

  /** The pass through a directory, or null if it is not listed, or its files need no round trip. */
  #passOf(namespace: NamespaceCache, dir: Inode): Pass | null {
    const directory = dir.cachedDirectory;
    if (directory === null || !directory.isComplete || namespace.isStaged(dir)) return null;
    let pass = this.#passes.get(dir);
    if (pass?.resets !== directory.resets) {
      // Files that were looked up before the listing came with their records, and count as the first miss.
      const missCount = pass === undefined && directory.readOpenCount > LOOKUPS_BEFORE_LISTING ? 1 : 0;
      pass = { resets: directory.resets, numbers: inStoredOrder(directory.entries.values()), read: new Set(), missCount };
      this.#passes.set(dir, pass);
    }
    return pass;
  }

  /** Advances a pass by up to `count` files whose region 0 is not cached. */
  #nextFiles(namespace: NamespaceCache, pass: Pass, count: number): Inode[] {
    const { requestBytes, lookedAtMax } = LIMITS.siblings;
    const found: Inode[] = [];
    let leftBytes = Math.min(requestBytes, this.#budget.spareBytes);
    for (let lookedAt = 0; pass.numbers !== null && found.length < count && leftBytes > 0 && lookedAt < lookedAtMax; lookedAt++) {
      const number = pass.numbers.next().value;
      if (number === undefined) {
        pass.numbers = null;
        pass.missCount = 0;
        pass.read.clear();
        break;
      }
      const file = pass.read.delete(number) ? undefined : namespace.peek(number);
      if (file === undefined || !this.#isWanted(namespace, file)) continue;
      found.push(file);
      leftBytes -= recordBytes(file);
    }
    return found;
  }

  #isWanted(namespace: NamespaceCache, file: Inode): boolean {
    if (!file.isRegular || file.stored.allocated === 0 || file.size > REGION_BYTES || !namespace.isCurrent(file)) return false;
    return this.#smallFiles.lacksRecord(file) && namespace.shard.staged?.isWarm(file.number, file.stored) !== true;
  }
}

/**
 * The inode numbers of a listing, sorted within each window. Numbers follow the order of creation, so the node reads its disk sequentially.
 * The windows keep a large directory near the order of readdir.
 */
function* inStoredOrder(entries: Iterable<DirectoryEntry>): Generator<number, undefined> {
  const window: number[] = [];
  for (const { number } of entries)
    if (window.push(number) === LIMITS.siblings.sortedEntries) yield* window.splice(0).sort((a, b) => a - b);
  yield* window.sort((a, b) => a - b);
}

function hasSmallChunk({ size }: Inode): boolean {
  return size > INLINE_FILE_MAX_BYTES && size <= SMALL_FILE_MAX_BYTES;
}

function hasLargeChunk({ size }: Inode): boolean {
  return size > SMALL_FILE_MAX_BYTES && size <= CHUNK_MAX_BYTES;
}

/** An estimate of the size of a file's region 0. */
function recordBytes({ size }: Inode): number {
  return size <= INLINE_FILE_MAX_BYTES ? Number(size) : EXTENTS_BYTES;
}
