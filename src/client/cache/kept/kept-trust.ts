/** Every reader of a namespace has the keys to forge a kept pool. So only the owner of its files vouches for it. */
import { constants } from "node:fs";
import { lstat } from "node:fs/promises";
import { dirname } from "node:path";
import { isUnmappedUid } from "#common/process/system/user-namespace.ts";

const GROUP_OR_OTHERS_WRITE = constants.S_IWGRP | constants.S_IWOTH;
const STICKY = 0o1000;

/**
 * Why a user other than this one and root may be able to change or replace one of these files, or null. The paths must have no symbolic
 * links. Missing files are skipped, because no such user can create them. `top`: a directory that contains them all, or is the only one.
 * @throws a system error
 */
export async function reasonToDistrust(top: string, below: readonly string[] = []): Promise<string | null> {
  const paths = new Set<string>();
  for (const start of [top, ...below]) for (let path = start; !paths.has(path); path = dirname(path)) paths.add(path);
  for (const path of paths) {
    const found = await lstat(path).catch((error) => (error.code === "ENOENT" && path !== top ? null : Promise.reject(error)));
    if (found === null) continue;
    if (found.isSymbolicLink()) return `${path} is a symbolic link`;
    if (found.uid !== 0 && found.uid !== process.geteuid?.())
      return isUnmappedUid(found.uid) ? `the owner of ${path} is unknown in this user namespace` : `${path} belongs to user ${found.uid}`;
    // In a sticky directory only the owner of an entry can replace it.
    const isSafeParent = path.length < top.length && (found.mode & STICKY) !== 0;
    if ((found.mode & GROUP_OR_OTHERS_WRITE) !== 0 && !isSafeParent) return `others can write to ${path}`;
  }
  return null;
}
