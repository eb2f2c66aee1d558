/** The files that have reservations. Nothing tells a mount that another one has deleted a closed file, so it checks them now and then. */
import { discard } from "#common/discard.ts";
import type { Inode } from "../inodes/inode.ts";
import type { NamespaceCache } from "../inodes/namespace.ts";

/** The pause between checks. Each check of a file that others write costs them a recall. */
const CHECK_PAUSE_MS = 10_000;
/** The most requests of one check. The next check continues with the other files. */
const CHECK_REQUESTS_MAX = 256;

export class ReservedFiles {
  readonly #files = new Map<Inode, NamespaceCache>();
  readonly #release: (inode: Inode) => void;
  #checkAtMs = 0;

  /** `release` ends the whole reservation of a file. */
  constructor(release: (inode: Inode) => void) {
    this.#release = release;
  }

  add(namespace: NamespaceCache, inode: Inode): void {
    this.#files.set(inode, namespace);
  }

  delete(inode: Inode): void {
    this.#files.delete(inode);
  }

  namespaceOf(inode: Inode): NamespaceCache | undefined {
    return this.#files.get(inode);
  }

  /** Releases the reservations of deleted files, if a check is due. */
  async check(nowMs = performance.now()): Promise<void> {
    if (this.#files.size === 0 || nowMs < this.#checkAtMs) return;
    this.#checkAtMs = Number.POSITIVE_INFINITY;
    const isCached = (inode: Inode, namespace: NamespaceCache): boolean => namespace.peek(inode.number) === inode;
    const doubted = this.#files
      .entries()
      .filter(([inode, namespace]) => inode.openCount === 0 && !(isCached(inode, namespace) && namespace.isCurrent(inode)))
      .take(CHECK_REQUESTS_MAX)
      .toArray();
    for (const [inode, namespace] of doubted) {
      if (!this.#files.delete(inode)) continue;
      this.#files.set(inode, namespace);
      try {
        await namespace.get(inode.number);
      } catch (error) {
        discard(error);
      }
      // A reserved file is never evicted, and a failed request leaves it cached. The cache drops it when the node has none.
      if (inode.openCount === 0 && (inode.isFreed || !isCached(inode, namespace))) this.#release(inode);
    }
    this.#checkAtMs = performance.now() + CHECK_PAUSE_MS;
  }
}
