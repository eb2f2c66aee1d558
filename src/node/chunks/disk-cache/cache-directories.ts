/**
 * Chooses the directories of the chunk cache, and deletes those of earlier starts that are no longer used. The cache deletes any file in
 * its directories, so on each disk it takes a subdirectory of its own, and DIR/chunk-cache-dirs.json lists these.
 */

import { existsSync, readFileSync, rmSync } from "node:fs";
import { lstat, mkdir, rm } from "node:fs/promises";
import { basename, dirname, join } from "node:path";
import { z } from "zod";
import { withTimeout } from "#common/async/timeout.ts";
import { codeOf } from "#common/code-of.ts";
import { parseJson } from "#common/config/syntax/text-file.ts";
import { discard, orFallback } from "#common/discard.ts";
import { messageOf } from "#common/message-of.ts";
import { replaceFileSync } from "#common/process/replace-file.ts";
import type { DataDirectory } from "#node/datadir/data-directory.ts";

const PREFIX = "chunk-cache.";
/** A step of the node's start waits this long for a cache disk, and then continues in the background. */
export const START_WAIT_MS = 2_000;
/** The removal of a tree ends early if another call creates or deletes a file in it, as when a disk responds again. */
const REMOVAL_ATTEMPTS = 8;

export interface CacheSettings {
  /** The cache's size limit. 0 disables the cache. */
  readonly maxBytes: number;
  /** The absolute paths of the cache disks. An empty list selects the data directory. */
  readonly disks: readonly string[];
  /** Tells the nodes of one host apart. */
  readonly node: string;
}

/** Returns none if the cache is disabled. @throws Error, one line */
export async function chooseCacheDirectories(directory: DataDirectory, { maxBytes, disks, node }: CacheSettings): Promise<string[]> {
  const outside = maxBytes === 0 ? [] : disks.map((disk) => join(disk, PREFIX + node));
  await withTimeout(Promise.all(outside.map(createCacheDirectory)), START_WAIT_MS);
  if (maxBytes === 0 || outside.length > 0) await removeTree(directory.chunkCache);
  const before = readList(directory.chunkCacheDirs);
  const unused = new Set(before).difference(new Set(outside));
  await withTimeout(Promise.all([...unused].map(async (path) => (await removeTree(path)) && unused.delete(path))), START_WAIT_MS);
  const listed = [...outside, ...unused];
  if (listed.length === 0) rmSync(directory.chunkCacheDirs, { force: true });
  else if (!Bun.deepEquals(listed, before))
    replaceFileSync(directory.chunkCacheDirs, `${JSON.stringify(listed, null, 2)}\n`, { mode: "owned" });
  return maxBytes === 0 || outside.length > 0 ? outside : [directory.chunkCache];
}

/** @throws Error, one line */
export async function createCacheDirectory(path: string): Promise<void> {
  const name = basename(path);
  try {
    // A frozen filesystem blocks even a call that would change nothing.
    const stats = await lstat(path).catch(
      (error: unknown) => discard(error) ?? mkdir(path, { recursive: true, mode: 0o700 }).then(() => lstat(path)),
    );
    // Anyone may have created it in a directory such as /tmp.
    if (name.startsWith(PREFIX) && (!stats.isDirectory() || stats.uid !== process.geteuid?.()))
      throw new Error(`${name} is not a directory of this user`);
  } catch (error) {
    throw new Error(`--chunk-cache-dir ${dirname(path)}: ${messageOf(error)}; give a directory that the node may write`, { cause: error });
  }
}

/**
 * Deletes a tree. Returns false if the disk refuses. The next start tries again. It uses one thread, for a time that no deadline could
 * bound.
 */
export async function removeTree(path: string): Promise<boolean> {
  try {
    for (let attempt = 0; attempt < REMOVAL_ATTEMPTS; attempt++) {
      await lstat(path);
      await rm(path, { recursive: true, force: true }).catch(discard);
    }
    return false;
  } catch (error) {
    discard(error);
    return isMissing(error);
  }
}

export function isMissing(error: unknown): boolean {
  return codeOf(error) === "ENOENT";
}

/** A corrupt list only leaves files behind, and never names another directory for deletion. */
function readList(path: string): string[] {
  if (!existsSync(path)) return [];
  return orFallback([], () => parseJson(readFileSync(path), z.array(z.string())).filter((listed) => basename(listed).startsWith(PREFIX)));
}
