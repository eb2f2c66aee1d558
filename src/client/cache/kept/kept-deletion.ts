/**
 * Who may delete a kept pool, and when. Every deletion in cache_shared is made here.
 *
 * Only the directory's owner deletes, and root becomes a user before it enters that user's directory. Only a proven pool is deleted
 * (kept-proof.ts). Its users (kept-users.ts) are checked under build/node.lock, in the same step that takes the pool away.
 *
 *     function        deletes                                                  for                                      in use too
 *     expire          corrupt pools, and those that were unused for their time  a scrub, and a staging that adds a pool  no
 *     evict           the oldest pools, and none unless that frees enough       a staging, a mount's cache, a scrub      no
 *     deleteUnused    one pool                                                 --delete-kept; a key that is dead        no
 *     deleteAbandoned an unfinished pool that cannot be resumed                the holder of its dataset's lock         yes
 *     deleteGone      the pools of a shredded tenant or a deleted namespace    any process that learns of it            yes
 */
import { existsSync, mkdirSync, readdirSync, renameSync, rmSync } from "node:fs";
import { readdir, rm, stat, truncate } from "node:fs/promises";
import { basename, dirname, join } from "node:path";
import { codeOf } from "#common/code-of.ts";
import { POOL_KEY_FILE } from "../pool/pool-key.ts";
import { zeroizeFiles } from "../pool/zeroize.ts";
import type { KeptDirectory, KeptEntry } from "./kept-directory.ts";
import { isMarkedCorrupt, REPORT_SUFFIX } from "./kept-health.ts";
import { isDatasetLock, isPool, isReport } from "./kept-proof.ts";
import type { RecordHead } from "./kept-record.ts";
import { holdersOf, lastUseMs, noteUse, USE_LOCK } from "./kept-users.ts";
import { ownDirectories } from "./own-directories.ts";

const DELETED = ".deleted";
/** The names in DELETED are UUIDs. */
const RETIRED_PATTERN = /^[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}$/;

interface Candidate {
  readonly directory: KeptDirectory;
  readonly path: string;
}

/** How long a pool may stay unused, in milliseconds: see kept-ttl.ts. */
export type TtlOf = (entry: KeptEntry) => Promise<number>;

/** Whether expire() deletes the pool. */
export async function isDue(entry: KeptEntry, ttlOf: TtlOf): Promise<boolean> {
  const { users, state, lastUseMs } = entry;
  return users.length === 0 && (state === "corrupt" || Date.now() - lastUseMs >= (await ttlOf(entry)));
}

/** Also deletes what crashes have left. Resolves to the deleted pools. */
export async function expire(directory: KeptDirectory, ttlOf: TtlOf): Promise<KeptEntry[]> {
  const deleted: KeptEntry[] = [];
  for (const entry of await directory.list()) {
    // Other users cannot record their use.
    if (entry.users.length > 0) await noteUse(entry.path);
    else if ((await isDue(entry, ttlOf)) && (await deleteUnused(directory, entry.path)).length === 0) deleted.push(entry);
  }
  await directory.build.withNodeLock(() => deleteLeftovers(directory));
  await purge(directory);
  return deleted;
}

/**
 * Frees `bytes` in one directory, and resolves to the deleted pools.
 * @param spared the paths of pools that go last, because the caller copies from them
 */
export function evict(directory: KeptDirectory, bytes: number, spared: readonly string[] = []): Promise<KeptEntry[]> {
  return evictFrom([directory], bytes, spared);
}

/** Like evict(), for all of this user's directories on the filesystem of `path`. `given` is cache_shared. */
export async function evictOnDiskOf(
  path: string,
  bytes: number,
  given: string | null,
  spared: readonly string[] = [],
): Promise<KeptEntry[]> {
  if (bytes <= 0) return [];
  const { dev } = await stat(path);
  using opened = new DisposableStack();
  const directories = (await ownDirectories(given, opened)).filter(({ build }) => build.handle.stat().dev === dev);
  return await evictFrom(directories, bytes, spared);
}

async function evictFrom(directories: readonly KeptDirectory[], bytes: number, spared: readonly string[]): Promise<KeptEntry[]> {
  for (const directory of directories) await purge(directory);
  const deleted: KeptEntry[] = [];
  // A job can take a victim before it is deleted. The choice is then repeated for the rest.
  for (let missingBytes = bytes; missingBytes > 0;) {
    const victims = await chooseVictims(inEvictionOrder(directories, new Set(spared)), missingBytes);
    if (victims.length === 0) break;
    for (const { directory, entry } of victims) {
      if ((await deleteUnused(directory, entry.path)).length > 0) break;
      deleted.push(entry);
      missingBytes -= entry.bytes;
    }
  }
  return deleted;
}

/** This reads no record, because a staging of many shards evicts once for each. */
function inEvictionOrder(directories: readonly KeptDirectory[], spared: ReadonlySet<string>): Candidate[] {
  const rankOf = (path: string): number => (isMarkedCorrupt(path) ? 0 : spared.has(path) ? 2 : 1);
  return directories
    .flatMap((directory) => directory.paths().map((path) => ({ directory, path, rank: rankOf(path), usedMs: lastUseMs(path) })))
    .sort((a, b) => a.rank - b.rank || a.usedMs - b.usedMs);
}

/** The first unused pools that have `bytes` together, or none. */
async function chooseVictims(candidates: readonly Candidate[], bytes: number): Promise<{ directory: KeptDirectory; entry: KeptEntry }[]> {
  const victims = [];
  let missingBytes = bytes;
  for (const { directory, path } of candidates) {
    const entry = await directory.describe(path);
    if (entry === null || entry.users.length > 0) continue;
    victims.push({ directory, entry });
    missingBytes -= entry.bytes;
    if (missingBytes <= 0) return victims;
  }
  return [];
}

/** Resolves to the pool's users. It is deleted if there is none. */
export async function deleteUnused(directory: KeptDirectory, poolPath: string): Promise<readonly string[]> {
  const users = await directory.build.withNodeLock(() => {
    using held = new DisposableStack();
    const users = directory.usersOf(poolPath, held);
    if (users.length === 0) retire(directory, poolPath);
    return users;
  });
  await purge(directory);
  return users;
}

/** Only the holder of a dataset's lock fills its pool. Another process that still has the pool has lost that lock, and starts again. */
export async function deleteAbandoned(directory: KeptDirectory, poolPath: string, lock: { readonly isHeld: boolean }): Promise<void> {
  await directory.build.withNodeLock(() => lock.isHeld && retire(directory, poolPath));
  await purge(directory);
}

/** Resolves to the number of pools. `given` is cache_shared. */
export async function deleteGone(
  gone: Pick<RecordHead, "cluster" | "tenant"> & { namespace?: string },
  given: string | null,
): Promise<number> {
  using opened = new DisposableStack();
  let count = 0;
  for (const directory of await ownDirectories(given, opened)) {
    for (const { path, head } of await directory.list()) {
      if (head?.cluster !== gone.cluster || head.tenant !== gone.tenant || head.namespace !== (gone.namespace ?? head.namespace)) continue;
      await directory.build.withNodeLock(() => retire(directory, path));
      count++;
    }
    await purge(directory);
  }
  return count;
}

/** Takes a pool out of use. Call it under the lock. */
function retire({ build }: KeptDirectory, poolPath: string): void {
  if (!isPool(poolPath)) return;
  const retired = join(build.path, DELETED, crypto.randomUUID());
  mkdirSync(dirname(retired), { recursive: true, mode: 0o700 });
  renameSync(poolPath, retired);
  rmSync(join(retired, USE_LOCK), { force: true });
  if (isReport(poolPath + REPORT_SUFFIX)) rmSync(poolPath + REPORT_SUFFIX);
}

/** Deletes the reports without a pool, and the locks and half-created pools of dead stagers. Call it under the lock. */
function deleteLeftovers(directory: KeptDirectory): void {
  const { path, build } = directory;
  for (const report of readdirSync(path).map((name) => join(path, name)))
    if (isReport(report) && !existsSync(join(path, basename(report, REPORT_SUFFIX)))) rmSync(report);
  for (const lock of readdirSync(build.path).filter(isDatasetLock)) {
    using held = new DisposableStack();
    if (holdersOf(join(build.path, lock), held).length === 0) rmSync(join(build.path, lock), { force: true });
  }
  for (const unfinished of build.unfinished()) retire(directory, unfinished.path);
}

/** Destroys the keys of the retired pools, and frees their space. Their data is ciphertext, and is not overwritten. */
async function purge({ build }: KeptDirectory): Promise<void> {
  const top = join(build.path, DELETED);
  for (const entry of await readdir(top, { withFileTypes: true }).catch(ifMissing([]))) {
    if (!entry.isDirectory() || !RETIRED_PATTERN.test(entry.name)) continue;
    const pool = join(top, entry.name);
    await zeroizeFiles([join(pool, POOL_KEY_FILE)]);
    await emptyFiles(pool);
    await rm(pool, { recursive: true, force: true, maxRetries: 3 });
  }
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
