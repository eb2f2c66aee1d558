/** Keeps locked files coherent: a lock's release publishes this mount's writes, and its grant shows those of other mounts. */
import { discard } from "#common/discard.ts";
import { TransportError } from "#common/protocol/errors.ts";
import type { NamespaceCache } from "../inodes/namespace.ts";
import type { LockedContent } from "../locks/mount-locks.ts";
import { isStale } from "../posix/errno.ts";
import type { FileWriter } from "../write/file-writer.ts";
import { unstage } from "./unstage.ts";

export class LockedFiles implements LockedContent {
  readonly #namespace: NamespaceCache;
  readonly #writer: FileWriter;
  readonly #hasKernelWriteback: boolean;

  constructor(namespace: NamespaceCache, writer: FileWriter, hasKernelWriteback: boolean) {
    this.#namespace = namespace;
    this.#writer = writer;
    this.#hasKernelWriteback = hasKernelWriteback;
  }

  async publish(number: number): Promise<void> {
    const inode = this.#namespace.peek(number);
    // Invalidation makes the kernel write back its dirty pages.
    if (inode !== undefined && this.#hasKernelWriteback) await this.#namespace.kernel?.invalidateInode(inode.ino);
    if (inode?.needsFlush === true && !inode.isOrphan) await this.#writer.flush(this.#namespace, inode, false);
    if (this.#namespace.shard.isUnsent(number)) await this.#namespace.shard.flush();
  }

  isUnpublished(number: number): boolean {
    const inode = this.#namespace.peek(number);
    const isDirty = inode !== undefined && (inode.needsFlush || (this.#hasKernelWriteback && inode.openCount > 0));
    return isDirty || this.#namespace.shard.isUnsent(number);
  }

  async refresh(number: number): Promise<void> {
    const inode = this.#namespace.peek(number);
    if (inode === undefined || inode.isUnchangedOrphan) return;
    // Applications that only read take locks too, as HDF5 does, so an unchanged file stays staged.
    if (await this.#namespace.isStagedOutdated(inode)) await unstage(this.#namespace, inode);
    const isCurrent = this.#namespace.isCurrent(inode);
    if (isCurrent && inode.inKernel.pages.areCurrent) return;
    try {
      if (!isCurrent) await this.#namespace.fetch(number);
    } catch (error) {
      // A file that another mount has deleted can still be locked.
      if (!isStale(error)) throw error;
    }
    const { generation } = inode.stored;
    await this.#namespace.kernel?.invalidateInode(inode.ino);
    inode.inKernel.pages.markCurrent(generation);
  }

  async giveUp(number: number): Promise<boolean> {
    // The node refuses the file's buffered changes only until the file is returned, so it must have seen them.
    if (this.#namespace.shard.isUnsent(number))
      await this.#namespace.shard
        .flush()
        .catch((error) => (error?.cause instanceof TransportError ? Promise.reject(error) : discard(error)));
    const inode = this.#namespace.peek(number);
    if (inode === undefined) return false;
    const wasDirty = await inode.locked(async () => {
      if (!inode.needsFlush) return false;
      this.#writer.lose(inode);
      return true;
    });
    inode.markStale();
    // Reads must bypass the page cache, so that they fail here.
    await this.#namespace.kernel?.invalidateInode(inode.ino);
    return wasDirty;
  }
}
