/**
 * The directory of cache_shared, as its owner uses it. No process has to run for it.
 *
 *     <cache_shared>/      0711. Other users cannot list it, so they reach only the pools whose random id they were given
 *         <id>/            a kept pool: kept-record.ts
 *         <id>.report      see kept-health.ts
 *         build/           an ordinary cache directory with the pools that are being filled, and their locks (staging/kept/dataset-lock.ts)
 *             .deleted/    the pools that are being deleted: kept-deletion.ts
 *             ttl          see kept-ttl.ts
 *
 * A pool enters and leaves the directory by a rename under build/node.lock.
 */
import { constants, existsSync, readdirSync, renameSync } from "node:fs";
import { chmod, lstat, mkdir, readdir, realpath, rm, stat, writeFile } from "node:fs/promises";
import { basename, dirname, join } from "node:path";
import { codeOf } from "#common/code-of.ts";
import { syncPathInBackground } from "#common/process/replace-file.ts";
import { CacheDirectory, KEPT_BUILD, NODE_LOCK } from "../pool/cache-directory.ts";
import { CacheDirectoryError } from "../pool/cache-error.ts";
import type { Pool } from "../pool/pool.ts";
import { POOL_KEY_FILE } from "../pool/pool-key.ts";
import { lockPath } from "../pool/pool-record.ts";
import { readReserved } from "../pool/space.ts";
import { acceptReports, healthOf } from "./kept-health.ts";
import { isFitForPools, isPool, KEPT_ID_PATTERN } from "./kept-proof.ts";
import { currentBoot, type KeptRecord, RECORD_FILE, type RecordHead, readRecord } from "./kept-record.ts";
import { reasonToDistrust } from "./kept-trust.ts";
import { holdersOf, lastUseMs, usersOf } from "./kept-users.ts";

export { KEPT_ID_PATTERN };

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
  /** The sizes of finished pools, which never change. A staging adds them up for each reservation. */
  readonly #sizes = new Map<string, number>();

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
    if (!isFitForPools(real)) throw refused("has other files", "choose a new or empty directory");
    const directory = new KeptDirectory(real);
    await chmod(real, (await stat(real)).mode & 0o7777 & ~GROUP_OR_OTHERS_READ);
    if (!existsSync(join(directory.build.path, NODE_LOCK))) {
      // The lock and this mode prove whose the directory is, so they come before any other file.
      await chmod(directory.build.path, 0o700);
      await directory.build.withNodeLock(() => undefined);
    }
    return directory;
  }

  /** Returns null unless this user has kept pools at `path`. It creates nothing. */
  static async existing(path: string): Promise<KeptDirectory | null> {
    const real = await realpath(path).catch(() => null);
    const isOwn = real !== null && (await isOwnWritable(real)) && (await isOwnWritable(join(real, KEPT_BUILD)).catch(() => false));
    return isOwn && (await reasonToDistrust(real)) === null && isFitForPools(real) ? new KeptDirectory(real) : null;
  }

  #finished(): string[] {
    return readdirSync(this.path, { withFileTypes: true }).flatMap((entry) =>
      entry.isDirectory() && KEPT_ID_PATTERN.test(entry.name) ? join(this.path, entry.name) : [],
    );
  }

  /** The size of the finished pools. `build` counts the others. */
  get finishedBytes(): number {
    const sizeOf = (path: string): number => (isPool(path) ? readReserved(path).reservedBytes : 0);
    return this.#finished().reduce((sum, path) => sum + this.#sizes.getOrInsertComputed(path, sizeOf), 0);
  }

  #isFinished(poolPath: string): boolean {
    return dirname(poolPath) === this.path;
  }

  /** Describes a pool's users. If there is none, `held` keeps new ones out. */
  usersOf(poolPath: string, held: DisposableStack): string[] {
    return this.#isFinished(poolPath) ? usersOf(poolPath, held) : holdersOf(lockPath(poolPath), held);
  }

  /** The paths that have the name of a finished or unfinished pool. */
  paths(): string[] {
    return [...this.#finished(), ...this.build.pools().map((pool) => pool.path)];
  }

  /** Returns null unless there is a pool at one of paths(). */
  async describe(path: string): Promise<KeptEntry | null> {
    if (!isPool(path)) return null;
    const { head, record } = await readRecord(path);
    const state = await this.#stateOf(path, head, record);
    using held = new DisposableStack();
    const users = this.usersOf(path, held);
    const entry = { id: basename(path), path, state, head, record, users, bytes: readReserved(path).reservedBytes };
    return isPool(path) ? { ...entry, lastUseMs: users.length > 0 ? Date.now() : lastUseMs(path) } : null;
  }

  /** All pools: corrupt ones first, and then the one that was used longest ago. */
  async list(): Promise<KeptEntry[]> {
    const entries: KeptEntry[] = [];
    for (const path of this.paths()) {
      const entry = await this.describe(path);
      if (entry !== null) entries.push(entry);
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

  [Symbol.dispose](): void {
    this.build.handle.close();
  }
}

async function isOwnWritable(path: string): Promise<boolean> {
  const { uid, mode } = await stat(path);
  return uid === process.geteuid?.() && (mode & constants.S_IWUSR) !== 0;
}
