/**
 * Prefetches directories for applications that walk a tree (find, tar, rsync, git status). While one directory is being read, the next ones
 * are listed, so the node and the client work in parallel and the walk hits the cache.
 */

import { discard } from "#common/discard.ts";
import { requestNowMs } from "#common/process/request-clock.ts";
import type { Directory } from "../inodes/directory.ts";
import type { DirectoryUse } from "../inodes/directory-cache.ts";
import type { Inode } from "../inodes/inode.ts";
import type { NamespaceCache } from "../inodes/namespace.ts";
import { DirectoryWalk } from "./directory-walk.ts";
import { LIMITS } from "./limits.ts";
import type { SiblingPrefetch } from "./siblings.ts";

export class DirectoryPrefetch {
  readonly #siblings: SiblingPrefetch;
  /** The walks, by the parent of the walked directories, with Directory.resets at the walk's start. */
  readonly #walks = new WeakMap<Directory, { readonly walk: DirectoryWalk; readonly resets: number }>();
  /**
   * Directories whose files may be prefetched with their listing. Each directory in which a file is read earns two. A walk that reads (tar,
   * grep, cp) soon has all data prefetched, and one that does not costs little.
   */
  #withFilesCount = 0;
  /** The directory of the last file read, and its parent. */
  #lastIno = 0;
  #lastParentIno: number | undefined;
  /** When the reads last returned to a sibling directory, which a walk never does. Shuffled reads may never reach the next ones. */
  #returnedAtMs = Number.NEGATIVE_INFINITY;

  constructor(siblings: SiblingPrefetch) {
    this.#siblings = siblings;
  }

  /** A file is opened for reading. */
  onOpen({ foundIn: dir }: Inode): void {
    const directory = dir?.cachedDirectory;
    if (dir === null || directory == null) return;
    const isFirst = directory.readOpenCount++ === 0;
    if (!isFirst && dir.ino !== this.#lastIno && dir.foundIn?.ino === this.#lastParentIno) this.#returnedAtMs = requestNowMs();
    this.#lastIno = dir.ino;
    this.#lastParentIno = dir.foundIn?.ino;
    if (isFirst) this.#withFilesCount = Math.min(this.#withFilesCount + 2, 2 * LIMITS.directories.windowMax);
  }

  /** Records a step of a walk, and prefetches the next directories. */
  onUsed(namespace: NamespaceCache, dir: Inode, use: DirectoryUse, wasPrefetched: boolean): void {
    const walk = dir.foundIn === null ? null : this.#walkOf(dir.foundIn);
    if (walk === null) return;
    // A walk by lookups has left its first directory before their parent is listed.
    if (walk.isNew) for (const number of walk.after(0)) if (namespace.peek(number)?.cachedDirectory?.isComplete) walk.read(number, false);
    walk.read(dir.number, wasPrefetched);
    const isShuffled = use === "lookup" && requestNowMs() - this.#returnedAtMs < LIMITS.directories.shuffledMs;
    if (walk.isWalk && !isShuffled) this.#fillWindow(namespace, dir, use, walk.window);
  }

  #fillWindow(namespace: NamespaceCache, dir: Inode, use: DirectoryUse, window: number): void {
    const { windowEntries, entriesMax, lookedAtMax } = LIMITS.directories;
    const { directories } = namespace;
    let directoriesLeft = window;
    let entriesLeft: number = windowEntries;
    let lookedAt = 0;
    for (const next of this.#upcoming(namespace, dir)) {
      if (++lookedAt > lookedAtMax) return;
      const count = next.counters?.entries ?? 0;
      if (count > entriesMax || !namespace.isUsable(next)) continue;
      const there = directories.directoryOf(next);
      if (there.isComplete && !there.isPrefetched) continue;
      entriesLeft -= count;
      if (directoriesLeft-- === 0 || entriesLeft < 0) return;
      if (there.isComplete || there.listing !== null) continue;
      // readdir uses every entry, and lookups may not.
      if (use === "lookup" && !directories.listingCredit.take(count)) return;
      const withFiles = count > 0 && this.#withFilesCount > 0;
      if (withFiles) this.#withFilesCount--;
      directories
        .prefetch(next)
        .then(() => withFiles && this.#siblings.startPass(namespace, next))
        .catch(discard);
    }
  }

  #walkOf(dir: Inode): DirectoryWalk | null {
    const directory = dir.cachedDirectory;
    if ((dir.counters?.links ?? 0) === 0 || !directory?.isComplete || directory.presentCount > LIMITS.directories.entriesMax) return null;
    const known = this.#walks.get(directory);
    if (known?.resets === directory.resets) return known.walk;
    const walk = new DirectoryWalk(directory.entries);
    this.#walks.set(directory, { walk, resets: directory.resets });
    return walk;
  }

  /** The known directories that a walk reaches after `dir`: its children, its siblings, then its ancestors' siblings. */
  *#upcoming(namespace: NamespaceCache, dir: Inode): Generator<Inode> {
    yield* this.#below(namespace, dir);
    for (let at = dir; at.foundIn !== null; at = at.foundIn) {
      const walk = this.#walkOf(at.foundIn);
      if (walk === null || !walk.isWalk) return;
      for (const number of walk.after(at.number)) {
        const sibling = namespace.peek(number);
        if (sibling === undefined) continue;
        yield sibling;
        yield* this.#below(namespace, sibling);
      }
    }
  }

  *#below(namespace: NamespaceCache, dir: Inode): Generator<Inode> {
    const walk = this.#walkOf(dir);
    if (walk === null) return;
    for (const number of walk.after(0)) {
      const inside = namespace.peek(number);
      if (inside === undefined) continue;
      yield inside;
      yield* this.#below(namespace, inside);
    }
  }
}
