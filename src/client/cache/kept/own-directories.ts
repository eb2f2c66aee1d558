/**
 * All directories in which this user keeps pools. A process that was not given cache_shared must find them too: to take their space, to
 * delete a shredded tenant's pools, and to list and scrub them. So each is noted in the runtime directory whenever it is staged into.
 */
import { createHash } from "node:crypto";
import { mkdir, readdir, readlink, stat, symlink } from "node:fs/promises";
import { join } from "node:path";
import { ownRuntimeDirectory, runtimeDirectory } from "#common/process/lifecycle/runtime-file.ts";
import { KeptDirectory } from "./kept-directory.ts";

export const NOTES = "kept";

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

/** `given` if this user keeps pools there, and the noted directories. `opened` closes them. */
export async function ownDirectories(given: string | null, opened: DisposableStack): Promise<KeptDirectory[]> {
  const directories = new Map<string, KeptDirectory>();
  for (const path of await knownPaths(given)) {
    const directory = opened.use(await KeptDirectory.existing(path));
    if (directory !== null) directories.set(directory.path, directory);
  }
  return [...directories.values()];
}

/** The paths that ownDirectories() examines. */
export async function knownPaths(given: string | null): Promise<string[]> {
  return [...new Set([...(given === null ? [] : [given]), ...(await notedPaths())])];
}
