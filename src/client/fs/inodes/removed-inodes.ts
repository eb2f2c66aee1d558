/**
 * Directories, symbolic links and special files that another mount has removed. The kernel may still use one as a working directory, through a
 * descriptor, or in a path walk that began earlier. As on a local filesystem, it keeps its attributes, and a directory is empty.
 */

import { GenerationCache, SharedCapacity } from "#client/crypto/generation-cache.ts";
import { isStale } from "../posix/errno.ts";
import type { Inode } from "./inode.ts";

/**
 * The removed inodes that are kept for all namespaces, some 1 KiB each; up to twice as many are held. The users of an older one get ESTALE.
 */
const REMOVED_CAPACITY = new SharedCapacity(4_096);

export class RemovedInodes {
  readonly #inodes = new GenerationCache<number, Inode>(REMOVED_CAPACITY);

  /** The node no longer has the inode. */
  add(inode: Inode): void {
    if (inode.isRegular || inode.isCorrupt) return;
    inode.markOrphan();
    inode.changeRemoved({ ...inode.stored, nlink: 0 });
    this.#inodes.set(inode.number, inode);
  }

  /** Returns the removed inode instead of ESTALE. Call it in the catch clause of a fetch. */
  instead(number: number, error: unknown): Inode {
    const inode = this.#inodes.get(number);
    if (inode === undefined || !isStale(error)) throw error;
    return inode;
  }

  clear(): void {
    this.#inodes.clear();
  }
}
