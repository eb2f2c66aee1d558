/**
 * A pool: one process's disk cache directory, which lives exactly as long as its lock is held. It is created in cache_dir
 * (cache-directory.ts), and overwritten and deleted on close (wipe.ts) or after its owner's death (scrub.ts).
 *
 *     pool.lock      flock(2), held for the owner's lifetime; content: pool-record.ts
 *     reserved       its disk space reservation: space.ts
 *     pool.key       of an encrypted pool: stored-key.ts. A plaintext pool has keys.json instead: wrapped-keys.ts
 *     policy.json    names.json    store.json    control.sock
 *     chunks/<2 hex>/<64 hex>    chunks/<2 hex>/<number>.pack    files/    staging/
 *
 * The holder of the lock owns the pool: its creator, an adopter, or a scrub after the owner's death. The creator locks it as .new-<id> and
 * then renames it, so it is never visible unlocked. The lock belongs to the open file description, so it can be passed to another process
 * without a gap. A lock counts only while the path still names the locked file.
 *
 * The owner accesses the pool's files by path, and must stop before close(), which zeroes and unlinks them.
 */

import { closeSync, constants, existsSync, fstatSync, lstatSync, mkdirSync, openSync, renameSync, rmSync } from "node:fs";
import { dirname, join } from "node:path";
import { pollUntil } from "#common/async/poll.ts";
import { outerUid } from "#common/process/system/user-namespace.ts";
import { tryLock } from "#ffi/libc/flock.ts";
import { lockMemory } from "#ffi/libc/protect.ts";
import { isBeingAdopted, takeAdoptionLock } from "./adoption-lock.ts";
import { type CacheDirectory, isStill, NEW_PREFIX } from "./cache-directory.ts";
import { PoolError } from "./cache-error.ts";
import { DirectoryHandle } from "./directory-handle.ts";
import { listInBatches } from "./list-directory.ts";
import { isEncryptedPool, newPoolId } from "./pool-id.ts";
import { newPoolKey, POOL_KEY_FILE } from "./pool-key.ts";
import { checkReceived, lockIfFree, receiveLock, sendLock } from "./pool-lock.ts";
import { lockPath, type PoolRecord, readPoolRecord, writePoolRecord } from "./pool-record.ts";
import { bytesOnDisk, type Layout, Space, type SpaceLimits } from "./space.ts";
import { CONTENT_DIRECTORIES, type WipeProgress, type WipeReport, wipeContents, wipePool } from "./wipe.ts";
import { zeroizeFiles } from "./zeroize.ts";

/** Chunks are spread over this many directories, by the first byte of their ids. */
export const CHUNK_DIRECTORIES = 256;
/** The space of those directories, which a pool that began on a full disk still lacks. */
export const LAYOUT_BYTES = CHUNK_DIRECTORIES * bytesOnDisk(1);

/** How long to retry before a pool counts as in use. A dry-run scrub holds the lock for an instant. */
const LOCK_TIMEOUT_MS = 250;
const LOCK_RETRY_MS = 5;
/** The lender's polling interval for the adopter's decision. */
const LOAN_POLL_MS = 10;
/** The unit of st_blocks (stat(2)). */
const STAT_BLOCK_BYTES = 512;

/** The owner's fields in the lock file. */
export type PoolOwner = Pick<PoolRecord, "tenant" | "cluster" | "mode" | "kind" | "mountpoint">;

type RequestHandover = (poolPath: string, socketName: string) => Promise<unknown>;

export interface CloseOptions {
  /** Whether to wipe the pool. false leaves everything in place, as a crash would. */
  readonly wipe: boolean;
  /** Called several times a second. */
  readonly onProgress?: ((progress: WipeProgress) => void) | undefined;
}

export class Pool {
  /** The pool's id: 32 hexadecimal digits. */
  readonly id: string;
  readonly path: string;
  readonly space: Space;
  readonly #directory: CacheDirectory;
  #lockFd: number;
  #lockIno: bigint;
  /** Keeps systemd-tmpfiles out of the pool while it is open. */
  #guard: DirectoryHandle;
  #record: PoolRecord;
  #key: Uint8Array | undefined;
  /** This process's hold on the pool. "borrowed": another process still owns the pool; see borrow(). */
  #state: "open" | "borrowed" | "lent" | "closing" | "closed" | "handed over" = "open";
  /** The adoption lock, and the actions that wait for the confirmation. null except between adoptProvisionally() and confirm(). */
  #provisional: { readonly lockFd: number; readonly deferred: (() => void)[] } | null = null;
  /** The actions that wait for own(). */
  readonly #onOwned: (() => void)[] = [];
  /** The outcome of the last lendTo(). */
  #loan: Promise<boolean> = Promise.resolve(false);

  private constructor(directory: CacheDirectory, path: string, id: string, lockFd: number, record: PoolRecord, limits: SpaceLimits) {
    this.id = id;
    this.path = path;
    this.space = new Space(directory, path, limits, missingChunkDirectories(path));
    this.#directory = directory;
    this.#lockFd = lockFd;
    this.#lockIno = fstatSync(lockFd, { bigint: true }).ino;
    this.#record = record;
    this.#guard = guardDirectory(path);
  }

  /**
   * A new, empty pool.
   * @throws CacheDirectoryError; a system error (ENOSPC, EROFS, ...)
   */
  static async create(directory: CacheDirectory, owner: PoolOwner, limits: SpaceLimits, isEncrypted = false): Promise<Pool> {
    const id = newPoolId(isEncrypted);
    const tenantPath = directory.tenantPath(owner.tenant);
    const path = directory.poolPath(owner.tenant, id);
    const record = recordOf(id, owner);
    const lockFd = await directory.withNodeLock(() => {
      const temporaryPath = join(tenantPath, `${NEW_PREFIX}${id}`);
      mkdirSync(tenantPath, { recursive: true, mode: 0o700 });
      mkdirSync(temporaryPath, { mode: 0o700 });
      const fd = openSync(lockPath(temporaryPath), constants.O_RDWR | constants.O_CREAT | constants.O_EXCL, 0o600);
      try {
        if (!tryLock(fd)) throw new PoolError("in_use", `${temporaryPath}: locked by another process during its creation`);
        writePoolRecord(fd, record);
        for (const name of CONTENT_DIRECTORIES) mkdirSync(join(temporaryPath, name), { mode: 0o700 });
        renameSync(temporaryPath, path);
        return fd;
      } catch (error) {
        using tenant = directory.openTenant(owner.tenant);
        rmSync(tenant.at(`${NEW_PREFIX}${id}`), { recursive: true, force: true });
        closeSync(fd);
        throw error;
      }
    });
    try {
      const pool = await Pool.#owned(directory, path, id, lockFd, record, limits);
      if (isEncrypted) pool.useKey(newPoolKey());
      return pool;
    } catch (error) {
      // Nothing was written into it yet.
      using tenant = directory.openTenant(owner.tenant);
      rmSync(tenant.at(id), { recursive: true, force: true });
      closeSync(lockFd);
      throw error;
    }
  }

  /**
   * Adopts the pool of a dead owner or, with `requestHandover`, of a staging daemon. That asks the daemon to send its lock to the named
   * socket in the pool's directory (POST /handover on its control socket).
   * @throws PoolError: not_found, in_use, not_yours, failed; CacheDirectoryError
   */
  static async adopt(
    directory: CacheDirectory,
    id: string,
    owner: PoolOwner,
    limits: SpaceLimits,
    requestHandover?: RequestHandover,
  ): Promise<Pool> {
    const pool = await Pool.adoptProvisionally(directory, id, owner, limits, requestHandover);
    pool.confirm();
    return pool;
  }

  /**
   * Adopts a pool like adopt(), for a process that can still fail to start. Until confirm(), close() deletes nothing, and a staging daemon
   * gets its pool back, also when this process dies.
   */
  static async adoptProvisionally(
    directory: CacheDirectory,
    id: string,
    owner: PoolOwner,
    limits: SpaceLimits,
    requestHandover?: RequestHandover,
  ): Promise<Pool> {
    const path = directory.poolPath(owner.tenant, id);
    const place = directory.pools().find((pool) => pool.id === id);
    if (place === undefined) throw new PoolError("not_found", `no cache pool ${id} in ${directory.path}`);
    if (place.tenant !== owner.tenant) throw new PoolError("not_yours", `cache pool ${id} belongs to tenant ${place.tenant}`);
    let adoptionFd: number | null = null;
    try {
      const tryLocks = async (): Promise<{ lockFd: number; adoptionFd: number } | null> => {
        adoptionFd ??= takeAdoptionLock(path);
        if (adoptionFd === null) return null;
        const lockFd = await obtainLock(path, id, owner, requestHandover);
        return lockFd === null ? null : { lockFd, adoptionFd };
      };
      const locks = await pollUntil(tryLocks, { everyMs: LOCK_RETRY_MS, timeoutMs: LOCK_TIMEOUT_MS });
      if (locks === null) {
        const holder = adoptionFd === null ? " by another process that is adopting it" : holderText(readPoolRecord(lockPath(path)));
        throw new PoolError("in_use", `cache pool ${id} is in use${holder}`);
      }
      const pool = await Pool.#adoptLocked(directory, path, id, locks.lockFd, owner, limits);
      pool.#provisional = { lockFd: locks.adoptionFd, deferred: [] };
      return pool;
    } catch (error) {
      if (adoptionFd !== null) closeSync(adoptionFd);
      throw error;
    }
  }

  /**
   * The pool's key of 32 bytes. undefined: the pool holds plaintext. wipeContents() zeroes and replaces the array, so derive subkeys again
   * after it.
   */
  get key(): Uint8Array | undefined {
    if (this.isLocked) throw new Error(`cache pool ${this.id} is encrypted, and this process does not have its key`);
    return this.#key;
  }

  /** The pool is encrypted, and waits for useKey(). */
  get isLocked(): boolean {
    return this.#key === undefined && isEncryptedPool(this.id);
  }

  /** Overwrites and deletes the wrapped key, unless another process has the pool too. A later wipe repeats it, and reports a failure. */
  async destroyStoredKey(): Promise<void> {
    if (this.isOwn) await zeroizeFiles([join(this.path, POOL_KEY_FILE)]);
  }

  /** Call before the pool's content is read or written. The pool takes ownership of `key`. */
  useKey(key: Uint8Array): void {
    this.#key?.fill(0);
    lockMemory(key);
    this.#key = key;
  }

  get isProvisional(): boolean {
    return this.#provisional !== null;
  }

  /** Makes a provisional adoption final. Does nothing for any other pool. */
  confirm(): void {
    const provisional = this.#provisional;
    if (provisional === null) return;
    writePoolRecord(this.#lockFd, this.#record);
    this.#provisional = null;
    closeSync(provisional.lockFd);
    for (const action of provisional.deferred) action();
  }

  /** Runs `action` now, or for a provisional pool at confirm(). */
  whenConfirmed(action: () => void): void {
    if (this.#provisional === null) action();
    else this.#provisional.deferred.push(action);
  }

  /**
   * Borrows the pool of a live process that has stopped writing to it (lend()). That process stays the owner until own(), even if this one
   * dies.
   * @param lockFd the lock as received. The pool takes ownership of the descriptor
   */
  static borrow(directory: CacheDirectory, id: string, lockFd: number, owner: PoolOwner, limits: SpaceLimits): Pool {
    const path = directory.poolPath(owner.tenant, id);
    const record = recordOf(id, owner);
    const pool = new Pool(directory, path, id, checkReceived(lockFd, path), record, limits);
    pool.#state = "borrowed";
    return pool;
  }

  /** Takes ownership of a borrowed pool, after the lender has left it. */
  own(): void {
    if (this.#state !== "borrowed") throw new Error(`own: the pool is ${this.#state}`);
    this.#state = "open";
    writePoolRecord(this.#lockFd, this.#record);
    for (const action of this.#onOwned.splice(0)) action();
  }

  /** Runs `action` now, or for a borrowed pool at own(), or for a provisional one at confirm(). */
  whenOwned(action: () => void): void {
    if (this.#state === "borrowed") this.#onOwned.push(action);
    else this.whenConfirmed(action);
  }

  /** Whether this process is the pool's only user. */
  get isOwn(): boolean {
    return this.#state === "open";
  }

  /** Returns the lock's descriptor, to send to a borrower. This process must then stop writing to the pool. */
  lend(): number {
    this.space.trim();
    return this.#lockFd;
  }

  /** Gives the pool up to its borrower. This process must not touch it again. */
  leave(): void {
    this.#state = "handed over";
    this.space.close();
    this.#guard.close();
    closeSync(this.#lockFd);
  }

  /**
   * Creates the directories and control files again that another process has deleted. Does nothing while node.lock is held.
   * @param onRelocked called if the lock file was deleted too. A scrub may then have taken the pool for a dead one, and wiped it
   * @returns whether it has run @throws CacheDirectoryError, PoolError, a system error
   */
  restore(onRelocked: () => void): boolean {
    const isUnlocked = !isStill(this.#lockFd, lockPath(this.path));
    if (isUnlocked && fstatSync(this.#lockFd).nlink > 0) throw new PoolError("not_found", "it was moved, or its disk was unmounted");
    this.#directory.restore();
    const done = this.#directory.tryWithNodeLock(() => {
      for (const name of CONTENT_DIRECTORIES) mkdirSync(join(this.path, name), { recursive: true, mode: 0o700 });
      if (isUnlocked) {
        this.#relock();
        onRelocked();
      }
      writePoolRecord(this.#lockFd, this.#record);
      this.space.restore(missingChunkDirectories(this.path));
    });
    return done !== null;
  }

  #relock(): void {
    const guard = guardDirectory(this.path);
    this.#guard.close();
    this.#guard = guard;
    const fd = openSync(lockPath(this.path), constants.O_RDWR | constants.O_CREAT | constants.O_NOFOLLOW, 0o600);
    if (!tryLock(fd)) {
      closeSync(fd);
      throw new PoolError("in_use", "a scrub is wiping it");
    }
    closeSync(this.#lockFd);
    this.#lockFd = fd;
    this.#lockIno = fstatSync(fd, { bigint: true }).ino;
  }

  static async #adoptLocked(
    directory: CacheDirectory,
    path: string,
    id: string,
    lockFd: number,
    owner: PoolOwner,
    limits: SpaceLimits,
  ): Promise<Pool> {
    try {
      const before = readPoolRecord(lockFd);
      if (before === null) throw new PoolError("not_found", `cache pool ${id} is corrupt: cannot parse ${lockPath(path)}`);
      checkOwner(id, before, owner);
      const record = { ...recordOf(id, owner), uid: before.uid };
      const pool = await Pool.#owned(directory, path, id, lockFd, record, limits);
      pool.space.restate(await bytesBelow(path));
      return pool;
    } catch (error) {
      closeSync(lockFd);
      throw error;
    }
  }

  static async #owned(
    directory: CacheDirectory,
    path: string,
    id: string,
    lockFd: number,
    record: PoolRecord,
    limits: SpaceLimits,
  ): Promise<Pool> {
    const pool = new Pool(directory, path, id, lockFd, record, limits);
    await pool.space.prepare();
    return pool;
  }

  /** The path of a chunk's own file. @param idHex 64 lowercase hexadecimal digits */
  chunkPath(idHex: string): string {
    return `${this.path}/chunks/${idHex.slice(0, 2)}/${idHex}`;
  }

  /** The path of a pack of small chunks. */
  packPath(pack: number): string {
    return `${this.path}/chunks/${(pack % CHUNK_DIRECTORIES).toString(16).padStart(2, "0")}/${pack}.pack`;
  }

  /** The inode of the file that this process has locked. */
  get lockIno(): bigint {
    return this.#lockIno;
  }

  get chunksPath(): string {
    return join(this.path, "chunks");
  }

  get filesPath(): string {
    return join(this.path, "files");
  }

  get stagingPath(): string {
    return join(this.path, "staging");
  }

  /** Frees the space of files that were deleted or truncated from outside. */
  recount(): Promise<void> {
    return this.space.recount(() => bytesBelow(this.path));
  }

  /**
   * Overwrites and deletes all chunks, images and manifests, and keeps the empty pool. No file may be in use. Files that cannot be wiped
   * are reported, not thrown.
   */
  async wipeContents(onProgress?: (progress: WipeProgress) => void): Promise<WipeReport> {
    if (this.#state === "lent") await this.#loan;
    if (this.#state !== "open") throw new Error(`wipeContents: the pool is ${this.#state}`);
    if (this.#key !== undefined) this.useKey(newPoolKey());
    using pool = this.#directory.openPool(this.#record.tenant, this.id);
    const report = await wipeContents(pool, { bytesTotal: this.space.usedBytes, onProgress });
    this.space.restate(report.bytesLeft);
    return report;
  }

  /**
   * Sends the lock to a process in adoptProvisionally(), at this datagram socket in the pool's directory. This process keeps the lock too,
   * and must not use the pool until the promise resolves.
   * @returns true if the adopter has confirmed, false if the pool is this process's again
   * @throws PoolError failed if no process listens there
   */
  lendTo(socketName: string): Promise<boolean> {
    // Still lent: the next adopter came before the end of the last one was noticed.
    const isLent = this.#state === "lent";
    if (!isLent && this.#state !== "open") throw new PoolError("failed", `cannot lend cache pool ${this.id}: it is ${this.#state}`);
    this.space.trim();
    sendLock(this.path, socketName, this.#lockFd);
    this.#state = "lent";
    if (!isLent) this.#loan = this.#endOfLoan();
    return this.#loan;
  }

  async #endOfLoan(): Promise<boolean> {
    const isStillOurs = (): boolean => Bun.deepEquals(readPoolRecord(this.#lockFd), this.#record);
    await Bun.sleep(LOAN_POLL_MS);
    await pollUntil(() => !isStillOurs() || !isBeingAdopted(this.path), { everyMs: LOAN_POLL_MS });
    const isAdopted = !isStillOurs();
    if (isAdopted) this.leave();
    else this.#state = "open";
    return isAdopted;
  }

  /** Stops using the pool. With `wipe`, overwrites and deletes it, unless it is borrowed or provisional. Does nothing after a handover. */
  async close({ wipe, onProgress }: CloseOptions): Promise<WipeReport | null> {
    this.#key?.fill(0);
    const isBorrowed = this.#state === "borrowed";
    if (this.#state !== "open" && !isBorrowed) return null;
    this.#state = "closing";
    this.space.close();
    try {
      if (!wipe || isBorrowed || this.isProvisional) return null;
      using pool = this.#directory.openPool(this.#record.tenant, this.id);
      return await wipePool(this.#directory, pool, this.#lockFd, this.#record, { bytesTotal: this.space.usedBytes, onProgress });
    } finally {
      this.#guard.close();
      closeSync(this.#lockFd);
      if (this.#provisional !== null) closeSync(this.#provisional.lockFd);
      this.#provisional = null;
      this.#state = "closed";
    }
  }
}

/** Locks the tenant's directory, because a lock on the pool's own announces an adoption (adoption-lock.ts). */
function guardDirectory(poolPath: string): DirectoryHandle {
  const handle = DirectoryHandle.open(dirname(poolPath));
  handle.protectFromCleaners();
  return handle;
}

/** Earlier releases ignore unknown fields. They do refuse a pool of another cluster, and print that cluster's name. */
function recordOf(id: string, owner: PoolOwner): PoolRecord {
  const cluster = isEncryptedPool(id) ? `${owner.cluster} (encrypted: needs kiseki 0.6.0 or later)` : owner.cluster;
  return { ...owner, cluster, pid: process.pid, uid: process.geteuid?.() ?? 0, wipe: null };
}

/** The directories below chunks/ take a block each, 1 MiB in all. Returns null when they exist. */
function missingChunkDirectories(poolPath: string): Layout | null {
  const missing = Array.from({ length: CHUNK_DIRECTORIES }, (_, prefix) =>
    join(poolPath, "chunks", prefix.toString(16).padStart(2, "0")),
  ).filter((path) => !existsSync(path));
  if (missing.length === 0) return null;
  return {
    bytes: missing.length * bytesOnDisk(1),
    create: () => {
      for (const path of missing) mkdirSync(path, { recursive: true, mode: 0o700 });
    },
  };
}

/** The lock of a pool whose owner has died or is a staging daemon; null: it is in use. @throws PoolError */
async function obtainLock(
  path: string,
  id: string,
  owner: PoolOwner,
  requestHandover: RequestHandover | undefined,
): Promise<number | null> {
  const free = lockIfFree(path);
  if (free !== null) return free;
  const holder = readPoolRecord(lockPath(path));
  if (holder !== null) checkOwner(id, holder, owner);
  if (holder?.kind !== "stage" || holder.wipe !== null || requestHandover === undefined) return null;
  return await receiveLock(
    path,
    (socketName) => requestHandover(path, socketName),
    () => lockIfFree(path),
  );
}

/** The disk usage of the files below the content directories. */
async function bytesBelow(poolPath: string): Promise<number> {
  let bytes = 0;
  const directories = CONTENT_DIRECTORIES.map((name) => join(poolPath, name));
  for (let path = directories.pop(); path !== undefined; path = directories.pop()) {
    for await (const batch of listInBatches(path)) {
      for (const { name, isDirectory } of batch) {
        const child = join(path, name);
        if (isDirectory) directories.push(child);
        else bytes += (lstatSync(child, { throwIfNoEntry: false })?.blocks ?? 0) * STAT_BLOCK_BYTES;
      }
    }
  }
  return bytes;
}

/** @throws PoolError not_yours, not_found */
function checkOwner(id: string, holder: PoolRecord, owner: PoolOwner): void {
  if (holder.wipe !== null) throw new PoolError("not_found", `cache pool ${id} is being deleted`);
  if (holder.tenant !== owner.tenant || holder.cluster !== recordOf(id, owner).cluster) {
    throw new PoolError("not_yours", `cache pool ${id} belongs to tenant ${holder.tenant} of cluster ${holder.cluster}`);
  }
  // A job may adopt, in a user namespace, the pool that its user has staged outside.
  if (holder.uid !== process.geteuid?.() && holder.uid !== outerUid())
    throw new PoolError("not_yours", `cache pool ${id} belongs to user ${holder.uid}`);
}

function holderText(holder: PoolRecord | null): string {
  if (holder === null) return "";
  return holder.kind === "stage" ? ` by the staging daemon ${holder.pid}` : ` by process ${holder.pid}, mounted on ${holder.mountpoint}`;
}
