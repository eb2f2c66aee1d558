/**
 * The directory of cache_shared, as its owner uses it. No process has to run for it.
 *
 *     <cache_shared>/      0711. Other users cannot list it, so they reach only the pools whose random id they were given
 *         <id>/            a kept pool: kept-record.ts
 *         <id>.report      see kept-health.ts
 *         build/           an ordinary cache directory with the pools that are being filled, and their locks (staging/kept/dataset-lock.ts)
 *             .deleted/    the pools that are being deleted
 *
 * A pool enters and leaves the directory by a rename under build/node.lock.
 */
import { constants, existsSync, mkdirSync, readdirSync, renameSync, rmSync } from "node:fs";
import { chmod, lstat, mkdir, readdir, realpath, rm, stat, truncate, writeFile } from "node:fs/promises";
import { basename, dirname, join } from "node:path";
import { codeOf } from "#common/code-of.ts";
import { syncPathInBackground } from "#common/process/replace-file.ts";
import { CacheDirectory, KEPT_BUILD } from "../pool/cache-directory.ts";
import { CacheDirectoryError } from "../pool/cache-error.ts";
import type { Pool } from "../pool/pool.ts";
import { POOL_KEY_FILE } from "../pool/pool-key.ts";
import { lockPath } from "../pool/pool-record.ts";
import { readReserved } from "../pool/space.ts";
import { zeroizeFiles } from "../pool/zeroize.ts";
import { acceptReports, healthOf, REPORT_SUFFIX } from "./kept-health.ts";
import { currentBoot, type KeptRecord, RECORD_FILE, type RecordHead, readRecord } from "./kept-record.ts";
import { reasonToDistrust } from "./kept-trust.ts";
import { holdersOf, lastUseMs, noteUse, USE_LOCK, usersOf } from "./kept-users.ts";

const DELETED = ".deleted";
export const KEPT_ID_PATTERN = /^[0-9a-f]{32}$/;
const GROUP_OR_OTHERS_READ = constants.S_IRGRP | constants.S_IROTH;

/** "unfinished": it is being staged, or the next staging resumes it. "unknown": it is of another format. */
export type KeptState = "complete" | "corrupt" | "unfinished" | "unknown";

export interface KeptEntry {
  readonly id: string;
  readonly path: string;
  readonly state: KeptState;
  readonly head: RecordHead | null;
  readonly record: KeptRecord | null;
  /** Its disk usage. */
  readonly bytes: number;
  readonly lastUseMs: number;
  readonly users: readonly string[];
}

export class KeptDirectory implements Disposable {
  /** The absolute path, without symbolic links. */
  readonly path: string;
  readonly build: CacheDirectory;

  private constructor(path: string) {
    this.path = path;
    this.build = CacheDirectory.open(join(path, KEPT_BUILD));
  }

  /**
   * Opens the directory, and creates it if needed. Returns null if this user may only read it.
   * @throws CacheDirectoryError if it is not fit for kept pools
   */
  static async create(path: string): Promise<KeptDirectory | null> {
    const refused = (cause: string, remedy: string) => new CacheDirectoryError(`cache_shared ${path}: ${cause}; ${remedy}`);
    try {
      // The umask must not hide the pools from their readers.
      if ((await mkdir(path, { recursive: true, mode: 0o711 })) !== undefined) await chmod(path, 0o711);
    } catch (error) {
      throw refused(`cannot be created (${codeOf(error)})`, "choose a directory of your own on a local disk");
    }
    const real = await realpath(path);
    if (!(await isOwnWritable(real))) return null;
    const reason = await reasonToDistrust(real);
    if (reason !== null) throw refused(reason, "choose a directory that only you and root can change");
    const names = await readdir(real);
    if (!names.includes(KEPT_BUILD) && names.some((name) => name !== "lost+found"))
      throw refused("has other files", "choose a new or empty directory");
    const directory = new KeptDirectory(real);
    await chmod(real, (await stat(real)).mode & 0o7777 & ~GROUP_OR_OTHERS_READ);
    return directory;
  }

  /** Returns null unless this user has kept pools at `path`. It creates nothing. */
  static async existing(path: string): Promise<KeptDirectory | null> {
    const real = await realpath(path).catch(() => null);
    const isOwn = real !== null && (await isOwnWritable(real)) && (await isOwnWritable(join(real, KEPT_BUILD)).catch(() => false));
    return isOwn && (await reasonToDistrust(real)) === null ? new KeptDirectory(real) : null;
  }

  #finished(): string[] {
    return readdirSync(this.path, { withFileTypes: true }).flatMap((entry) =>
      entry.isDirectory() && KEPT_ID_PATTERN.test(entry.name) ? join(this.path, entry.name) : [],
    );
  }

  /** The size of the finished pools. `build` counts the others. */
  get finishedBytes(): number {
    return this.#finished().reduce((sum, path) => sum + readReserved(path).reservedBytes, 0);
  }

  #isFinished(poolPath: string): boolean {
    return dirname(poolPath) === this.path;
  }

  #usersOf(poolPath: string, held: DisposableStack): string[] {
    return this.#isFinished(poolPath) ? usersOf(poolPath, held) : holdersOf(lockPath(poolPath), held);
  }

  /** All pools, in the order of their eviction: corrupt ones first, and then the one that was used longest ago. */
  async list(): Promise<KeptEntry[]> {
    const entries: KeptEntry[] = [];
    for (const path of [...this.#finished(), ...this.build.pools().map((pool) => pool.path)]) {
      const { head, record } = await readRecord(path);
      const state = await this.#stateOf(path, head, record);
      using held = new DisposableStack();
      const users = this.#usersOf(path, held);
      const entry = { id: basename(path), path, state, head, record, users, bytes: readReserved(path).reservedBytes };
      if (existsSync(path)) entries.push({ ...entry, lastUseMs: users.length > 0 ? Date.now() : lastUseMs(path) });
    }
    return entries.sort((a, b) => Number(b.state === "corrupt") - Number(a.state === "corrupt") || a.lastUseMs - b.lastUseMs);
  }

  async #stateOf(path: string, head: RecordHead | null, record: KeptRecord | null): Promise<KeptState> {
    if (record === null && head !== null) return "unknown";
    if (!this.#isFinished(path)) return record === null || record.boot === (await currentBoot()) ? "unfinished" : "corrupt";
    return record?.content === undefined || (await healthOf(path, record.content.parts)) === "corrupt" ? "corrupt" : "complete";
  }

  /**
   * Makes a finished pool durable and readable, and then moves it into place, so that a power failure leaves it whole or absent.
   * @param mayPublish is called under the lock
   */
  async publish(pool: Pool, record: Required<KeptRecord>, mayPublish: () => boolean): Promise<string | null> {
    const path = join(this.path, pool.id);
    await rm(pool.chunksPath, { recursive: true, force: true });
    await writeFile(join(pool.path, RECORD_FILE), JSON.stringify(record));
    pool.space.trim();
    const readable = new Set([RECORD_FILE, POOL_KEY_FILE, "files", "staging", "."]);
    for (const { name } of record.content?.parts ?? []) readable.add(name).add(dirname(name));
    for (const name of [...(await readdir(pool.path)), ...readable]) {
      const each = join(pool.path, name);
      if (readable.has(name)) await chmod(each, (await lstat(each)).isDirectory() ? 0o755 : 0o644);
      await syncPathInBackground(each);
    }
    const isPublished = await this.build.withNodeLock(() => {
      if (!mayPublish()) return false;
      acceptReports(path);
      renameSync(pool.path, path);
      return true;
    });
    await syncPathInBackground(this.path);
    return isPublished ? path : null;
  }

  /** Deletes a pool. Resolves to its users, which keep it unless `isForced`. */
  async delete(poolPath: string, isForced = false): Promise<readonly string[]> {
    const users = await this.build.withNodeLock(() => {
      using held = new DisposableStack();
      const users = isForced ? [] : this.#usersOf(poolPath, held);
      if (users.length === 0) this.#retire(poolPath);
      return users;
    });
    await this.#purge();
    return users;
  }

  /** Deletes unused pools in the order of list() until `bytes` are free, but none if all of them are too few. Resolves to the deleted. */
  async evict(bytes: number): Promise<KeptEntry[]> {
    await this.#purge();
    const entries = await this.list();
    const victims = await this.build.withNodeLock(() => {
      using held = new DisposableStack();
      const unused: KeptEntry[] = [];
      let missingBytes = bytes;
      for (const entry of entries) {
        if (missingBytes <= 0 || !existsSync(entry.path) || this.#usersOf(entry.path, held).length > 0) continue;
        unused.push(entry);
        missingBytes -= entry.bytes;
      }
      if (missingBytes > 0) return [];
      for (const { path } of unused) this.#retire(path);
      return unused;
    });
    await this.#purge();
    return victims;
  }

  /** Whether a scrub deletes the pool. */
  static isDue({ users, state, lastUseMs }: KeptEntry, ttlMs: number): boolean {
    return users.length === 0 && (state === "corrupt" || Date.now() - lastUseMs >= ttlMs);
  }

  /** Deletes the unused pools that are corrupt, or were last used `ttlMs` ago, and what crashes have left. Resolves to those pools. */
  async expire(ttlMs: number): Promise<KeptEntry[]> {
    const deleted: KeptEntry[] = [];
    for (const entry of await this.list()) {
      // Other users cannot record their use.
      if (entry.users.length > 0) await noteUse(entry.path);
      else if (KeptDirectory.isDue(entry, ttlMs) && (await this.delete(entry.path)).length === 0) deleted.push(entry);
    }
    await this.build.withNodeLock(() => {
      for (const name of readdirSync(this.path).filter((name) => name.endsWith(REPORT_SUFFIX)))
        if (!existsSync(join(this.path, basename(name, REPORT_SUFFIX)))) rmSync(join(this.path, name), { force: true });
    });
    await this.#purge();
    return deleted;
  }

  /** Takes a pool out of use. Call it under the lock. */
  #retire(poolPath: string): void {
    if (!existsSync(poolPath)) return;
    const retired = join(this.build.path, DELETED, crypto.randomUUID());
    mkdirSync(dirname(retired), { recursive: true, mode: 0o700 });
    renameSync(poolPath, retired);
    rmSync(join(retired, USE_LOCK), { force: true });
    rmSync(poolPath + REPORT_SUFFIX, { force: true });
  }

  /** Destroys the keys of the retired pools, and frees their space. Their data is ciphertext, and is not overwritten. */
  async #purge(): Promise<void> {
    const top = join(this.build.path, DELETED);
    for (const name of await readdir(top).catch(ifMissing([]))) {
      const pool = join(top, name);
      await zeroizeFiles([join(pool, POOL_KEY_FILE)]);
      await emptyFiles(pool);
      await rm(pool, { recursive: true, force: true, maxRetries: 3 });
    }
  }

  [Symbol.dispose](): void {
    this.build.handle.close();
  }
}

async function isOwnWritable(path: string): Promise<boolean> {
  const { uid, mode } = await stat(path);
  return uid === process.geteuid?.() && (mode & constants.S_IWUSR) !== 0;
}

/** An unlinked file would keep its space for as long as a former reader has it open. */
async function emptyFiles(directory: string): Promise<void> {
  for (const entry of await readdir(directory, { withFileTypes: true }).catch(ifMissing([]))) {
    const path = join(directory, entry.name);
    if (entry.isDirectory()) await emptyFiles(path);
    else if (entry.isFile()) await truncate(path).catch(ifMissing(undefined));
  }
}

/** Another process may be deleting the same pool. */
function ifMissing<T>(result: T): (error: unknown) => T {
  return (error) => {
    if (codeOf(error) !== "ENOENT") throw error;
    return result;
  };
}
