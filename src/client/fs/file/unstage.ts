/** Replaces the staged copy of a file with the node's version, for a writer or the holder of a lock. */
import type { Inode } from "../inodes/inode.ts";
import type { NamespaceCache } from "../inodes/namespace.ts";
import { isStale } from "../posix/errno.ts";

/** Returns whether the file still has its names. If not, its directory leaves the dataset too, to show their new files. @throws FsError */
export async function unstage(namespace: NamespaceCache, inode: Inode): Promise<boolean> {
  const { namedIn, stored: staged, version } = inode;
  namespace.giveUpStaged(inode);
  const current = await namespace.fetchAgain(inode.number).catch((error) => (isStale(error) ? null : Promise.reject(error)));
  if (current?.version !== version) await namespace.kernel?.invalidateInode(inode.ino);
  const hasNames = current?.stored.nameSum === staged.nameSum;
  if (!hasNames && namedIn !== null) namespace.giveUpStaged(namedIn);
  return hasNames;
}
