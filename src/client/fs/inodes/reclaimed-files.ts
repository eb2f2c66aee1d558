/**
 * Leases the files of a directory again that the node has reclaimed together. A job that rewrites many status files looks like a walk at
 * first (lease-ahead.ts), so the node takes their siblings from the mount that reads them. Those have not changed: one request renews their
 * leases, and their cached content stays.
 */
import { discard } from "#common/discard.ts";
import { GET_KEYS_MAX } from "#common/protocol/limits.ts";
import type { Name } from "../posix/vfs.ts";
import type { Inode } from "./inode.ts";

/** A renewal recalls the leases of a walk that is still running, so it takes several misses in a row that find no change. */
const MISSES_MIN = 2;
/** A miss costs about as much as this many entries of a renewal. */
const FILES_PER_MISS = 32;
/** Leases that are reclaimed again within this time of their renewal go to a real walk, which a fast reader has only overtaken. */
const RENEWAL_PAUSE_MS = 10_000;

interface Siblings {
  readonly dir: Inode;
  /** Names, because the inodes may be evicted. */
  readonly names: Name[];
  missCount: number;
}

export class ReclaimedFiles {
  readonly #siblings = new WeakMap<Inode, Siblings>();
  /** The performance.now() of each directory's last renewal. */
  readonly #renewedAtMs = new WeakMap<Inode, number>();

  /** Records the inodes of one recall. `isReclaim`: they have not changed. */
  recalled(inodes: readonly Inode[], isReclaim: boolean): void {
    const byDirectory = new Map<Inode, Siblings>();
    for (const inode of inodes) {
      const dir = inode.namedIn;
      // The walk is still running, behind a reader that has found this file unchanged.
      const earlier = this.#siblings.get(inode);
      if (earlier !== undefined) earlier.missCount = 0;
      this.#siblings.delete(inode);
      if (!isReclaim || dir === null || inode.isDirectory) continue;
      const siblings = byDirectory.getOrInsertComputed(dir, () => ({ dir, names: [], missCount: 0 }));
      siblings.names.push(inode.name);
      this.#siblings.set(inode, siblings);
    }
  }

  /** Records that a stale inode was fetched. Returns the renewal that this miss starts, which never rejects, or null. */
  missed(inode: Inode, hasChanged: boolean, cacheNames: (dir: Inode, names: readonly Name[]) => Promise<void>): Promise<unknown> | null {
    const siblings = this.#siblings.get(inode);
    if (siblings === undefined || siblings.names.length === 0) return null;
    if (hasChanged) this.#siblings.delete(inode);
    siblings.missCount = hasChanged ? 0 : siblings.missCount + 1;
    if (siblings.missCount < Math.max(MISSES_MIN, siblings.names.length / FILES_PER_MISS)) return null;
    if (performance.now() - (this.#renewedAtMs.get(siblings.dir) ?? Number.NEGATIVE_INFINITY) < RENEWAL_PAUSE_MS) return null;
    this.#renewedAtMs.set(siblings.dir, performance.now());
    const pages = Iterator.from(siblings.names.splice(0)).chunks(GET_KEYS_MAX);
    // After a failure each file is fetched when it is used.
    return Promise.all(pages.map((names) => cacheNames(siblings.dir, names))).catch(discard);
  }
}
