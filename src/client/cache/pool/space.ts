/**
 * Reserves disk space for one pool before each write. These invariants hold at all times, across all processes:
 *   - this pool never exceeds `maxBytes`;
 *   - all pools in the cache directory, including dead ones, together never exceed `nodeLimitBytes`;
 *   - no cache write takes the filesystem above 90% full.
 *
 * A pool takes space from the compute node's budget in slabs, under node.lock, and allocates from its slab after a recent statfs(2). A
 * reservation is *pending* until its bytes are on the disk, where the filesystem counts them:
 *
 *     reserveSoon(n) --> settle(n)  --> release(n)       written, and later unlinked
 *                    \-> cancel(n)                       not written after all
 *
 * Cache insertions use replenish(), take() and releaseInBackground(), which make no system call on the request loop: the disk may hang.
 *
 * All sizes are disk usage: see bytesOnDisk().
 *
 * Other pools read the file `reserved` in the pool's directory: u64 LE bytes used or reserved, then u64 LE an upper bound on how many of
 * them are not yet on the disk. It grows only under node.lock, and may shrink at any time.
 */

import { closeSync, constants, openSync, readFileSync, type StatsFs, statfsSync, write, writeFileSync, writeSync } from "node:fs";
import { readFile, statfs } from "node:fs/promises";
import { join } from "node:path";
import { promisify } from "node:util";
import { KIB, MIB } from "#common/protocol/limits.ts";
import { replace } from "#ffi/libc/libc.ts";
import type { CacheDirectory } from "./cache-directory.ts";

export const RESERVED_FILE = "reserved";
const RESERVED_FILE_BYTES = 16;

/** The filesystem gives space in blocks of this size (ext4, XFS and tmpfs on machines with 4 KiB pages). */
const DISK_BLOCK_BYTES = 4 * KIB;
/** Within these bounds a slab is as large as the pool. Refills are then rare, and a small pool leaves the space to other processes. */
const SLAB_MIN_BYTES = 64 * MIB;
const SLAB_MAX_BYTES = 256 * MIB;
/** A slab is at most this fraction of the pool's or the node's limit, so that small limits can be shared. */
const SLAB_FRACTION = 16;
/** Limit on the filesystem's total usage. */
export const FILESYSTEM_MAX_USED = 0.9;
/** The filesystem's overhead for names and extents, as a fraction of the data. */
const OVERHEAD = 1 / 64;
/**
 * The space that stays free below the filesystem's limit for the control files of pools that start later, about 32 KiB each, which are
 * written without a reservation.
 */
const CONTROL_FILES_BYTES = MIB;
/** The default limit of all pools together, as a fraction of the filesystem. */
const DEFAULT_NODE_SHARE = 0.8;
/** Backoff after a refused reservation, so that a full disk costs readers nothing. */
const REFUSAL_MS = 100;
/** A scrub or another mount holds node.lock for milliseconds. Giving up at once would leave a whole batch uncached. */
const LOCK_TRIES_MAX = 10;
const LOCK_RETRY_MS = 5;

export interface SpaceLimits {
  /** This pool's limit, in bytes. */
  readonly maxBytes: number;
  /** The limit of all pools together, for a filesystem of this size. Default: 80% of it. */
  readonly nodeLimitBytes?: ((filesystemBytes: number) => number) | undefined;
}

/** Directories that must exist before any data is written. They count towards the filesystem's limit, not towards the pool's. */
export interface Layout {
  readonly bytes: number;
  create(): void;
}

/** The filesystem's sizes as df shows them. Blocks reserved for root are not usable. */
interface Filesystem {
  readonly totalBytes: number;
  readonly usableBytes: number;
  readonly usedBytes: number;
}

interface Reserved {
  reservedBytes: number;
  unwrittenBytes: number;
}

interface OtherPool extends Reserved {
  readonly path: string;
}

/** Rounds `bytes` up to whole filesystem blocks. */
export function bytesOnDisk(bytes: number): number {
  return Math.ceil(bytes / DISK_BLOCK_BYTES) * DISK_BLOCK_BYTES;
}

/** A pool's recorded reservation. Zeros if the file is missing. */
export function readReserved(poolPath: string): Reserved {
  try {
    return decodeReserved(readFileSync(join(poolPath, RESERVED_FILE)));
  } catch (error) {
    return noneIfMissing(error);
  }
}

function decodeReserved(content: Buffer): Reserved {
  if (content.length < RESERVED_FILE_BYTES) return { reservedBytes: 0, unwrittenBytes: 0 };
  return { reservedBytes: Number(content.readBigUInt64LE(0)), unwrittenBytes: Number(content.readBigUInt64LE(8)) };
}

function noneIfMissing(error: unknown): Reserved {
  const { code } = error as NodeJS.ErrnoException;
  if (code === "ENOENT" || code === "ENOTDIR") return { reservedBytes: 0, unwrittenBytes: 0 };
  throw error;
}

function sumOf(pools: readonly Reserved[]): Reserved {
  const sum = { reservedBytes: 0, unwrittenBytes: 0 };
  for (const pool of pools) {
    sum.reservedBytes += pool.reservedBytes;
    sum.unwrittenBytes += pool.unwrittenBytes;
  }
  return sum;
}

/** Records the remaining size of a pool that is no longer written to. */
export function writeReserved(poolPath: string, bytes: number): void {
  const record = Buffer.alloc(RESERVED_FILE_BYTES);
  record.writeBigUInt64LE(BigInt(bytes), 0);
  writeFileSync(join(poolPath, RESERVED_FILE), record, { mode: 0o600 });
}

function openReserved(poolPath: string): number {
  return openSync(join(poolPath, RESERVED_FILE), constants.O_RDWR | constants.O_CREAT | constants.O_NOFOLLOW, 0o600);
}

export class Space implements Disposable {
  readonly maxBytes: number;
  readonly #directory: CacheDirectory;
  readonly #poolPath: string;
  readonly #nodeLimitBytes: (filesystemBytes: number) => number;
  readonly #fd: number;
  /** The write of the file that runs in the background. */
  #writing: Promise<void> | null = null;
  #isReplenishing = false;
  /** The reserved bytes that are on the disk. */
  #settled = 0;
  /** The sum of all settle() calls. */
  #everSettled = 0;
  /** The reserved bytes that are not yet on the disk. */
  #pending = 0;
  /** The unallocated part of the slab. */
  #free = 0;
  /** The file's bound on unwritten bytes: never less than #pending + #free. */
  #unwrittenMax = 0;
  /** The slab holds released bytes, which the filesystem has not yet been seen to have free. */
  #isRecycled = false;
  /** The layout that is still to be created, or null if it exists. */
  #layout: Layout | null;
  #refusedUntil = 0;
  /** See holdAt(). */
  #hold = { bytes: 0, untilMs: 0 };
  #closed = false;

  /** Opens or creates the file `reserved`, and continues from its content. For pool.ts. */
  constructor(directory: CacheDirectory, poolPath: string, limits: SpaceLimits, layout: Layout | null = null) {
    this.maxBytes = limits.maxBytes;
    this.#layout = layout;
    this.#directory = directory;
    this.#poolPath = poolPath;
    this.#nodeLimitBytes = limits.nodeLimitBytes ?? ((filesystemBytes) => Math.floor(filesystemBytes * DEFAULT_NODE_SHARE));
    this.#settled = readReserved(poolPath).reservedBytes;
    this.#fd = openReserved(poolPath);
  }

  /** Whether the layout was created. */
  get hasLayout(): boolean {
    return this.#layout === null;
  }

  /** Creates the file `reserved` and the layout again after their deletion. Call it under node.lock. @throws a system error */
  restore(layout: Layout | null): void {
    const fd = openReserved(this.#poolPath);
    replace(fd, this.#fd);
    closeSync(fd);
    this.#layout = layout;
    this.trim();
    this.#createLayout();
  }

  /** The bytes that are reserved and not released. */
  get usedBytes(): number {
    return this.#settled + this.#pending;
  }

  /** Creates the layout now if it fits. Otherwise the first reservation that succeeds does. @throws CacheDirectoryError, a system error */
  async prepare(): Promise<void> {
    if (this.#layout !== null) await this.#directory.withNodeLock(() => this.#createLayout());
  }

  /** Free bytes of the slab. */
  get slabBytes(): number {
    return this.#free;
  }

  /** Reserves from the slab as replenish() has just left it. */
  take(bytes: number): boolean {
    if (bytes > this.#free) return false;
    this.#free -= bytes;
    this.#pending += bytes;
    return true;
  }

  /** Fits the slab to the filesystem, and grows it to `bytes` if the limits allow. One call at a time. Never rejects. */
  async replenish(bytes: number): Promise<void> {
    this.#isReplenishing = true;
    try {
      if (this.#free > 0) {
        const wasRecycled = this.#isRecycled;
        this.#isRecycled = false;
        const ofOthers = wasRecycled ? sumOf(await this.#otherPoolsInBackground()).unwrittenBytes : 0;
        if (this.#shrinkTo(filesystemOf(await statfs(this.#directory.path)), ofOthers)) await this.#writeInBackground();
      }
      if (bytes <= this.#free || !this.mayInsert(bytes) || performance.now() < this.#refusedUntil) return;
      for (let tries = 0; tries < LOCK_TRIES_MAX; tries++) {
        if (tries > 0) await Bun.sleep(LOCK_RETRY_MS);
        const grown = await this.#directory.tryWithNodeLockInBackground(() => this.#growInBackground(bytes));
        if (grown?.result === true) return;
        if (grown !== null) break;
      }
      this.#refusedUntil = performance.now() + REFUSAL_MS;
    } catch {
      // The cache directory is gone or the disk fails. Writes into the rest of the slab will report the fault.
      this.#refusedUntil = performance.now() + REFUSAL_MS;
    } finally {
      this.#isReplenishing = false;
    }
  }

  /** Whether the pool's own limits admit an insertion of `bytes`. */
  mayInsert(bytes: number): boolean {
    const isHeld = performance.now() < this.#hold.untilMs && this.usedBytes + bytes > this.#hold.bytes;
    return this.#couldGrow(bytes) && !isHeld;
  }

  /** For `ms`, insertions do not grow the pool beyond `bytes`. Staging still does. */
  holdAt(bytes: number, ms: number): void {
    this.#hold = { bytes, untilMs: performance.now() + ms };
  }

  /** What the other pools must free before `bytes` can be reserved. `isAtLimit`: the directory's limit forbids them. @throws a system error */
  async shortage(bytes: number): Promise<{ missingBytes: number; others: OtherPool[]; isAtLimit: boolean }> {
    const others = await this.#otherPoolsInBackground();
    const [sum, filesystem] = [sumOf(others), filesystemOf(await statfs(this.#directory.path))];
    const isAtLimit = sum.reservedBytes + this.usedBytes + bytes > this.#nodeLimitBytes(filesystem.totalBytes);
    return { missingBytes: bytes - this.#free - this.#sharedHeadroom(sum, filesystem), others, isAtLimit };
  }

  /** What the filesystem must get free before `bytes` can be reserved. 0: nothing, or a limit forbids them anyway. @throws a system error */
  async filesystemShortage(bytes: number): Promise<number> {
    const { unwrittenBytes } = sumOf(await this.#otherPoolsInBackground());
    const filesystem = filesystemOf(await statfs(this.#directory.path));
    if (!this.#fitsAlone(bytes, filesystem)) return 0;
    return Math.max(0, bytes + unwrittenBytes + this.#pending - writableBytes(filesystem));
  }

  /** Whether the limits would admit `bytes` if no other pool or application used the disk. @throws a system error */
  async fitsAlone(bytes: number): Promise<boolean> {
    return this.#fitsAlone(bytes, filesystemOf(await statfs(this.#directory.path)));
  }

  #fitsAlone(bytes: number, { totalBytes }: Filesystem): boolean {
    return this.usedBytes + bytes <= Math.min(this.maxBytes, this.#nodeLimitBytes(totalBytes));
  }

  /** A system call runs in the background. */
  get isBusy(): boolean {
    return this.#isReplenishing || this.#writing !== null;
  }

  /** Reserves `bytes`, rounded by bytesOnDisk(). Waits for node.lock, so false means no space. @throws CacheDirectoryError */
  async reserveSoon(bytes: number): Promise<boolean> {
    this.#fitSlab();
    if (bytes > this.#free && this.#couldGrow(bytes) && !(await this.#directory.withNodeLock(() => this.#grow(bytes)))) return false;
    // Retry if concurrent callers have used up the slab.
    if (bytes > this.#free) return this.#couldGrow(bytes) ? this.reserveSoon(bytes) : false;
    this.#free -= bytes;
    this.#pending += bytes;
    return true;
  }

  /** Reserved bytes are on the disk now. */
  settle(bytes: number): void {
    const moved = Math.min(bytes, this.#pending);
    this.#pending -= moved;
    this.#settled += moved;
    this.#everSettled += moved;
  }

  /** Settled bytes are about to be freed on the disk, and written again. The other pools must not take them in between. */
  unsettle(bytes: number): void {
    const moved = Math.min(bytes, this.#settled);
    this.#settled -= moved;
    this.#pending += moved;
    this.#unwrittenMax = this.#pending + this.#free;
    this.#write();
  }

  /** Reserved bytes will not be written. */
  cancel(bytes: number): void {
    const moved = Math.min(bytes, this.#pending);
    this.#pending -= moved;
    if (this.#keepOrReturn(moved)) this.#write();
  }

  cancelInBackground(bytes: number): void {
    this.settle(bytes);
    this.releaseInBackground(bytes);
  }

  /** Settled bytes have been unlinked. */
  release(bytes: number): void {
    if (this.#release(bytes)) this.#write();
  }

  releaseInBackground(bytes: number): void {
    // Until the next write the file overstates the pool, which is safe.
    if (this.#release(bytes)) this.#writeInBackground().catch(() => undefined);
  }

  #release(bytes: number): boolean {
    const moved = Math.min(bytes, this.#settled);
    this.#settled -= moved;
    this.#isRecycled = true;
    return this.#keepOrReturn(moved);
  }

  /** Replaces the settled count with the measured disk usage. */
  restate(settledBytes: number): void {
    this.#settled = settledBytes;
    this.trim();
  }

  /** Stops counting data that was deleted from outside. `measure` adds up the pool's disk usage, while writes may continue. */
  async recount(measure: () => Promise<number>): Promise<void> {
    const before = this.#everSettled;
    const measured = await measure();
    // The measurement may have missed the files that were written during it.
    this.restate(Math.min(this.#settled, measured + this.#everSettled - before));
  }

  /** Returns the unused part of the slab to the node's budget. */
  trim(): void {
    this.#free = 0;
    this.#unwrittenMax = this.#pending;
    this.#write();
  }

  /** Returns the unused slab to the node's budget, except for up to `remainingBytes`. @throws a system error */
  trimInBackground(remainingBytes: number): Promise<void> {
    this.#free = Math.min(this.#free, remainingBytes);
    this.#unwrittenMax = this.#pending + this.#free;
    return this.#writeInBackground();
  }

  /** Refuses further reservations. The file stays unchanged for an adopter. */
  close(): void {
    if (this.#closed) return;
    this.#closed = true;
    this.#free = 0;
    const close = (): void => closeSync(this.#fd);
    if (this.#writing === null) close();
    else this.#writing.then(close, close);
  }

  [Symbol.dispose](): void {
    this.close();
  }

  /** Returns freed bytes to the slab up to the recorded bound, and the rest to the node's budget. True: the file needs rewriting. */
  #keepOrReturn(bytes: number): boolean {
    this.#refusedUntil = 0;
    const toSlab = Math.min(bytes, this.#unwrittenMax - this.#pending - this.#free);
    this.#free += toSlab;
    return toSlab < bytes;
  }

  /**
   * Shrinks the slab to what the filesystem can still take: another application may have written to it since the slab was granted.
   * Released bytes may not be free either. A reader can hold the unlinked file open, or another pool saw them free first and took
   * them. No lock is needed, because the slab is already on record for every other pool.
   */
  #fitSlab(): void {
    if (this.#free === 0) return;
    try {
      const ofOthers = this.#isRecycled ? this.#otherPools().unwrittenBytes : 0;
      const hasShrunk = this.#shrinkTo(readFilesystem(this.#directory.path), ofOthers);
      this.#isRecycled = false;
      if (hasShrunk) this.#write();
    } catch {
      // The cache directory is gone or the disk fails. The write that follows reports that as a fault.
    }
  }

  #shrinkTo(filesystem: Filesystem, unwrittenByOthers: number): boolean {
    const spare = writableBytes(filesystem) - unwrittenByOthers - this.#pending;
    if (spare >= this.#free) return false;
    this.#free = Math.max(0, spare);
    this.#unwrittenMax = this.#pending + this.#free;
    return true;
  }

  /** Call it before readFilesystem(): bytes that a pool writes and trims in between are then counted twice instead of never. */
  #otherPools(): Reserved {
    return sumOf(this.#directory.pools().flatMap(({ path }) => (path === this.#poolPath ? [] : readReserved(path))));
  }

  async #otherPoolsInBackground(): Promise<OtherPool[]> {
    const others = (await this.#directory.poolPaths()).filter((path) => path !== this.#poolPath);
    const read = (path: string): Promise<Reserved> => readFile(join(path, RESERVED_FILE)).then(decodeReserved, noneIfMissing);
    return await Promise.all(others.map(async (path) => ({ path, ...(await read(path)) })));
  }

  /** Creates the layout if it fits. Call it under node.lock. Returns whether the layout exists. */
  #createLayout(): boolean {
    if (this.#layout === null) return true;
    const { unwrittenBytes } = this.#otherPools();
    if (writableBytes(readFilesystem(this.#directory.path)) - unwrittenBytes < this.#layout.bytes) return false;
    this.#layout.create();
    this.#layout = null;
    return true;
  }

  #couldGrow(bytes: number): boolean {
    return !this.#closed && this.#settled + this.#pending + bytes <= this.maxBytes;
  }

  /** Grows the slab to at least `bytes`, under node.lock. Returns false if a limit forbids it. */
  #grow(bytes: number): boolean {
    if (this.#closed || !this.#createLayout()) return false;
    const others = this.#otherPools();
    if (!this.#growWithin(bytes, others, readFilesystem(this.#directory.path))) return false;
    this.#write();
    return true;
  }

  async #growInBackground(bytes: number): Promise<boolean> {
    // Bytes that are written during the statfs are in neither count, so they are taken as unwritten.
    const settled = this.#settled;
    const others = sumOf(await this.#otherPoolsInBackground());
    const filesystem = filesystemOf(await statfs(this.#directory.path));
    // Only a pool that began on a full disk has no layout. Its creation waits until there is space.
    if (this.#layout !== null) return writableBytes(filesystem) >= this.#layout.bytes && this.#grow(bytes);
    others.unwrittenBytes += Math.max(0, this.#settled - settled);
    if (this.#closed || !this.#growWithin(bytes, others, filesystem)) return false;
    await this.#writeInBackground();
    return true;
  }

  /** What the limits of the cache directory and its filesystem leave beyond the slab. */
  #sharedHeadroom(others: Reserved, filesystem: Filesystem): number {
    const reserved = others.reservedBytes + this.usedBytes + this.#free;
    const unwritten = others.unwrittenBytes + this.#pending + this.#free;
    return Math.min(this.#nodeLimitBytes(filesystem.totalBytes) - reserved, writableBytes(filesystem) - unwritten);
  }

  #growWithin(bytes: number, others: Reserved, filesystem: Filesystem): boolean {
    const own = this.#settled + this.#pending + this.#free;
    const nodeLimit = this.#nodeLimitBytes(filesystem.totalBytes);
    const headroom = Math.min(this.maxBytes - own, this.#sharedHeadroom(others, filesystem));
    const slab = Math.min(Math.max(own, SLAB_MIN_BYTES), SLAB_MAX_BYTES, Math.floor(Math.min(this.maxBytes, nodeLimit) / SLAB_FRACTION));
    const missing = bytes - this.#free;
    if (missing <= 0) return true;
    if (headroom < missing) return false;
    this.#free += Math.min(Math.max(missing, slab), headroom);
    this.#unwrittenMax = this.#pending + this.#free;
    return true;
  }

  get #record(): Buffer {
    const record = Buffer.alloc(RESERVED_FILE_BYTES);
    record.writeBigUInt64LE(BigInt(this.#settled + this.#pending + this.#free), 0);
    record.writeBigUInt64LE(BigInt(this.#unwrittenMax), 8);
    return record;
  }

  #write(): void {
    if (!this.#closed) writeSync(this.#fd, this.#record, 0, RESERVED_FILE_BYTES, 0);
  }

  /** Resolves when the file is up to date. */
  #writeInBackground(): Promise<void> {
    const writeUntilCurrent = async (): Promise<void> => {
      try {
        for (let record = this.#record; ; record = this.#record) {
          await promisify(write)(this.#fd, record, 0, RESERVED_FILE_BYTES, 0);
          if (this.#closed || record.equals(this.#record)) return;
        }
      } finally {
        this.#writing = null;
      }
    };
    if (this.#closed) return Promise.resolve();
    this.#writing ??= writeUntilCurrent();
    return this.#writing;
  }
}

/** The bytes of data that the filesystem can take before it reaches its limit. Negative beyond the limit. */
function writableBytes({ usableBytes, usedBytes }: Filesystem): number {
  return Math.floor((usableBytes * FILESYSTEM_MAX_USED - usedBytes - CONTROL_FILES_BYTES) / (1 + OVERHEAD));
}

/** The data that the filesystem of `path` can take before it reaches its limit. Negative beyond the limit. @throws a system error */
export async function writableBytesAt(path: string): Promise<number> {
  return writableBytes(filesystemOf(await statfs(path)));
}

function readFilesystem(path: string): Filesystem {
  return filesystemOf(statfsSync(path));
}

function filesystemOf({ bsize, blocks, bfree, bavail }: StatsFs): Filesystem {
  const usedBytes = (blocks - bfree) * bsize;
  return { totalBytes: blocks * bsize, usableBytes: usedBytes + bavail * bsize, usedBytes };
}
