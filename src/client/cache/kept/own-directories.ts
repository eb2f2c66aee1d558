/**
 * All directories in which this user keeps pools. A process that was not given cache_shared must find them too: to take their space, to
 * delete a shredded tenant's pools, and to list and scrub them. So each is noted in the runtime directory whenever it is staged into.
 */
import { createHash } from "node:crypto";
import { mkdir, readdir, readlink, stat, symlink } from "node:fs/promises";
import { join } from "node:path";
import { ownRuntimeDirectory, runtimeDirectory } from "#common/process/lifecycle/runtime-file.ts";
import { KeptDirectory, type KeptEntry } from "./kept-directory.ts";
import type { RecordHead } from "./kept-record.ts";

const NOTES = "kept";

/** Never rejects: without the note, only processes with the same cache_shared know the directory. */
export async function noteDirectory({ path }: KeptDirectory): Promise<void> {
  try {
    const notes = join(ownRuntimeDirectory(), NOTES);
    await mkdir(notes, { recursive: true, mode: 0o700 });
    await symlink(path, join(notes, createHash("sha256").update(path).digest("hex")));
  } catch {
    // It is noted already, or this user has no runtime directory.
  }
}

async function notedPaths(): Promise<string[]> {
  try {
    const notes = join(runtimeDirectory(), NOTES);
    if ((await stat(notes)).uid !== process.geteuid?.()) return [];
    return await Promise.all((await readdir(notes)).map((name) => readlink(join(notes, name))));
  } catch {
    return [];
  }
}

/** Yields `given` if this user keeps pools there, and the noted directories. Each is valid until the next. */
export async function* ownDirectories(given: string | null): AsyncGenerator<KeptDirectory> {
  const seen = new Set<string>();
  for (const path of [...(given === null ? [] : [given]), ...(await notedPaths())]) {
    using directory = await KeptDirectory.existing(path);
    if (directory === null || seen.has(directory.path)) continue;
    seen.add(directory.path);
    yield directory;
  }
}

/** Frees `bytes` on the filesystem of `path`, from the first directory whose unused pools suffice. Resolves to the deleted pools. */
export async function evictOnDiskOf(path: string, bytes: number, given: string | null): Promise<KeptEntry[]> {
  if (bytes <= 0) return [];
  const { dev } = await stat(path);
  for await (const directory of ownDirectories(given)) {
    const deleted = directory.build.handle.stat().dev === dev ? await directory.evict(bytes) : [];
    if (deleted.length > 0) return deleted;
  }
  return [];
}

/** Deletes the pools of a shredded tenant or a deleted namespace, also those in use. Resolves to their number. */
export async function deletePoolsOf(
  gone: Pick<RecordHead, "cluster" | "tenant"> & { namespace?: string },
  given: string | null,
): Promise<number> {
  let count = 0;
  for await (const directory of ownDirectories(given)) {
    for (const { path, head } of await directory.list()) {
      if (head?.cluster !== gone.cluster || head.tenant !== gone.tenant || head.namespace !== (gone.namespace ?? head.namespace)) continue;
      await directory.delete(path, true);
      count++;
    }
  }
  return count;
}
