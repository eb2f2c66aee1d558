/** Finds the files that a mount's inode numbers stand for, without a request to the node. */
import type { OpenedFilesystem } from "#client/assembly/filesystem/open-filesystem.ts";
import type { Filesystem } from "#client/fs/filesystem.ts";
import { type MayList, pathsOf } from "#client/fs/names/paths-of.ts";
import { FsError } from "#client/fs/posix/errno.ts";
import type { Volume } from "#client/fs/volume.ts";

/** Maps the mount's inode numbers to paths below the mountpoint. */
export async function pathsIn(
  { client, filesystem }: Pick<OpenedFilesystem, "client" | "filesystem">,
  inos: readonly number[],
  mayList?: MayList,
): Promise<Map<number, string>> {
  const wanted = new Map<Volume, Set<number>>();
  for (const ino of inos) {
    const at = locate(filesystem, ino);
    if (at !== null) wanted.set(at.volume, (wanted.get(at.volume) ?? new Set()).add(at.number));
  }
  const paths = new Map<number, string>();
  for (const [{ namespace, name }, numbers] of wanted) {
    const above = namespace.index === 0 || namespace.topIno === filesystem.rootIno ? "/" : `/${client.names.nameOf(name)}/`;
    for (const [number, path] of await pathsOf(namespace, numbers, mayList)) paths.set(namespace.mountIno(number), above + path);
  }
  return paths;
}

export function locate(filesystem: Filesystem, ino: number): { readonly volume: Volume; readonly number: number } | null {
  try {
    return filesystem.locate(ino);
  } catch (error) {
    if (error instanceof FsError) return null;
    throw error;
  }
}
