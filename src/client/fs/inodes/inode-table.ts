/** The inode cache of a namespace, with its memory limits and eviction. */
import { type FileId, fileIdTag } from "#client/crypto/file-id.ts";
import type { Inode, InodeMemory } from "./inode.ts";

/** Cached entries of all directories of a namespace (about 150 bytes each). */
const DIRECTORY_ENTRIES_TOTAL_MAX = 262_144;
/** Cached extents and inline data of all inodes of a namespace. */
const CONTENTS_MAX_BYTES = 32 * 1024 * 1024;
/** Beyond that, unused files lose theirs down to half. If that is not enough, each file in use loses this fraction of its regions. */
const EVICTED_REGIONS_PART = 1 / 8;
/** The growth of cached extents between two evictions. Extents that cannot be evicted would otherwise make each miss evict all others. */
const CONTENTS_STEP_BYTES = CONTENTS_MAX_BYTES * EVICTED_REGIONS_PART;
/** Eviction starts this far above the limit, because each pass first scans the Map slots that the previous pass emptied. */
const EVICTED_AT_ONCE = 1_024;
/**
 * Forces a garbage collection (30 ms) after this many new inodes, which leave about 4 KiB of garbage each. The engine would wait until its
 * heap, including the cache, has doubled: with a 256 MiB cache, a tree walk accumulates 300 MiB of garbage.
 */
const INODES_BEFORE_COLLECTING = 16_384;
/** Evicted inodes whose file id tag is remembered (about 40 bytes each). */
const EVICTED_REMEMBERED_MAX = 262_144;
/** Leases are released to the node in batches. */
const LEASE_RELEASE_BATCH = 256;

export class InodeTable {
  readonly memory: InodeMemory;
  readonly #inodes = new Map<number, Inode>();
  readonly #max: number;
  readonly #evictedMax: number;
  readonly #releaseLeases: (numbers: number[]) => void;
  /** Leases whose release has not been sent yet. */
  readonly #released = new Set<number>();
  /** File id tags of evicted inodes, which the kernel may still reference by number. */
  readonly #evicted = new Map<number, number>();
  /** Kept, because a new iterator would first scan all slots that earlier deletions have emptied. */
  #oldestEvicted: Iterator<number, undefined> | null = null;
  #newSinceCollection = 0;
  /** The smallest size of the cached extents that was seen since their last eviction. */
  #contentsLowBytes = 0;

  /** `max`: inodes kept in memory (some 700 bytes each). */
  constructor(
    namespace: string,
    max: number,
    shared: Pick<InodeMemory, "notes" | "isPosix">,
    releaseLeases: (numbers: number[]) => void,
    evictedMax = EVICTED_REMEMBERED_MAX,
  ) {
    this.memory = { directories: { entries: 0 }, contents: { namespace, bytes: 0 }, ...shared };
    this.#max = max;
    this.#evictedMax = evictedMax;
    this.#releaseLeases = releaseLeases;
  }

  get(number: number): Inode | undefined {
    return this.#inodes.get(number);
  }

  get size(): number {
    return this.#inodes.size;
  }

  values(): Iterable<Inode> {
    return this.#inodes.values();
  }

  /** Evicted inodes whose leases still cover the kernel's attributes. */
  get unreleased(): Iterable<number> {
    return this.#released;
  }

  /** False if an evicted inode with this number is remembered to have had another file id. */
  wasOrIsNew(number: number, fileId: FileId): boolean {
    const tag = this.#evicted.get(number);
    return tag === undefined || tag === fileIdTag(fileId);
  }

  #rememberEvicted(number: number, fileId: FileId): void {
    if (this.#evicted.size >= this.#evictedMax) {
      this.#oldestEvicted ??= this.#evicted.keys();
      const oldest = this.#oldestEvicted.next().value;
      if (oldest !== undefined) this.#evicted.delete(oldest);
    }
    this.#evicted.set(number, fileIdTag(fileId));
  }

  /** The inode is gone. */
  drop(number: number): void {
    this.#inodes.get(number)?.forgetMemory();
    this.#inodes.delete(number);
  }

  /** `garbage`: the garbage that it left, in units of one fetched inode. */
  add(inode: Inode, garbage = 1): void {
    this.#inodes.set(inode.number, inode);
    // The lease may have been dropped and granted again.
    if (this.#released.size > 0) this.#released.delete(inode.number);
    if (this.#inodes.size > this.#max + EVICTED_AT_ONCE) this.#evict();
    this.trimContents();
    this.#newSinceCollection += garbage;
    if (this.#newSinceCollection < INODES_BEFORE_COLLECTING) return;
    this.#newSinceCollection = 0;
    Bun.gc(true);
  }

  #evict(): void {
    // Second chance: an inode used since the last pass moves to the end of the queue (a Map keeps insertion order).
    for (const [number, candidate] of this.#inodes) {
      if (this.#inodes.size <= this.#max) break;
      this.#inodes.delete(number);
      if (candidate.clearReferenced() || candidate.isPinned) {
        this.#inodes.set(number, candidate);
        if (candidate.isPinned) break;
        continue;
      }
      if (candidate.isLeased) this.#released.add(number);
      this.#rememberEvicted(number, candidate.fileId);
      candidate.forgetMemory();
    }
    if (this.#released.size >= LEASE_RELEASE_BATCH) {
      this.#releaseLeases([...this.#released]);
      this.#released.clear();
    }
  }

  /** Evicts cached extents and inline data above the limit: the oldest first, and files in use last. */
  trimContents(): void {
    const { contents } = this.memory;
    this.#contentsLowBytes = Math.min(this.#contentsLowBytes, contents.bytes);
    if (contents.bytes <= Math.max(CONTENTS_MAX_BYTES, this.#contentsLowBytes + CONTENTS_STEP_BYTES)) return;
    this.#evictContents();
    this.#contentsLowBytes = contents.bytes;
  }

  #evictContents(): void {
    const { contents } = this.memory;
    for (const inode of this.#inodes.values()) {
      if (contents.bytes <= CONTENTS_MAX_BYTES / 2) return;
      if (inode.hasContent && !inode.isPinned) inode.content.evictStored(1);
    }
    for (const inode of this.#inodes.values()) {
      if (contents.bytes <= CONTENTS_MAX_BYTES - CONTENTS_STEP_BYTES) return;
      // A change under the lock builds on the cached regions, and a file that the node has freed has no other copy of them.
      if (inode.hasContent && !inode.isLocked && !inode.isGone) inode.content.evictStored(EVICTED_REGIONS_PART);
    }
  }

  /** Evicts cached directory entries above the limit, the least recently used first (a Map keeps insertion order). */
  trimDirectories(except: Inode): void {
    if (this.memory.directories.entries <= DIRECTORY_ENTRIES_TOTAL_MAX) return;
    for (const inode of this.#inodes.values()) {
      if (this.memory.directories.entries <= DIRECTORY_ENTRIES_TOTAL_MAX / 2) return;
      if (inode !== except) inode.cachedDirectory?.forget();
    }
  }
}
