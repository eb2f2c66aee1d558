/**
 * Decides when the kernel may serve a directory's listing from its own cache (FOPEN_CACHE_DIR): the directory is leased, and has not
 * changed since the cache was filled. Each opendir decides again, so close-to-open consistency does not depend on an invalidation.
 *
 * The kernel fills one cache from all caching handles of a directory, and uses it once a reply has reached the end (fs/fuse/readdir.c).
 * So all those handles must have opened the same state, and one that outlives its state must invalidate what it has added.
 */
import type { MaybePromise } from "#common/async/maybe-promise.ts";
import type { Inode } from "../inodes/inode.ts";
import { after, type ListingCache } from "../posix/vfs.ts";
import type { DirectoryHandle } from "../volume.ts";

/** Directories that are remembered as cached (about 30 bytes each). Beyond that, any directory may be. */
const REMEMBERED_MAX = 65_536;

/** One state of a directory. */
interface Listing {
  readonly changes: number;
  /** The inode of "..". */
  readonly parent: number;
  /** performance.now() when the kernel began to cache it; null: it has not. */
  filledAtMs: number | null;
}

export class KernelListings {
  readonly #ttlMs: number;
  /** The state that was listed last. */
  readonly #listings = new WeakMap<Inode, Listing>();
  /**
   * The state that each handle caches. null: the handle does not cache. A handle of the mount's previous process is absent, and may cache
   * any state.
   */
  readonly #handles = new WeakMap<DirectoryHandle, Listing | null>();
  /** Directories of which the kernel may have a listing; null: unknown. */
  #cached: Set<number> | null = new Set();

  /** `ttlMs`: the kernel's dentry timeout. A cached listing does not renew dentries, so it is filled again when they have expired. */
  constructor(ttlMs: number) {
    this.#ttlMs = ttlMs;
  }

  /** The mount's previous process may have let the kernel cache any directory. */
  inherit(): void {
    this.#cached = null;
  }

  /**
   * Decides whether a new handle uses the kernel's cache. A state is cached from its second listing on, so a single tree walk or a changing
   * directory costs nothing.
   */
  opened(handle: DirectoryHandle): MaybePromise<ListingCache> {
    const { inode, volume } = handle;
    const listing = this.#listings.get(inode);
    this.#handles.set(handle, null);
    if (this.#ttlMs === 0 || listing === undefined || !isCurrent(handle, listing)) return "none";
    if (listing.filledAtMs !== null) return this.#join(handle, listing);
    if (inode.openCount > 1) return "none";
    // Linux 6.9 to 6.12 keep the old pages even without FOPEN_KEEP_CACHE.
    const dropped = this.#cached?.has(inode.ino) === false ? undefined : volume.namespace.kernel?.invalidateInode(inode.ino);
    if (this.#cached !== null && this.#cached.add(inode.ino).size > REMEMBERED_MAX) this.#cached = null;
    return after(dropped, () => (isCurrent(handle, listing) ? this.#join(handle, listing) : "none"));
  }

  #join(handle: DirectoryHandle, listing: Listing): ListingCache {
    this.#handles.set(handle, listing);
    const nowMs = performance.now();
    if (listing.filledAtMs !== null && nowMs - listing.filledAtMs < this.#ttlMs) return "keep";
    listing.filledAtMs = nowMs;
    return "refill";
  }

  /** Call it after each readdir, and reply when it resolves. */
  listed(handle: DirectoryHandle): MaybePromise<void> {
    const { inode, volume } = handle;
    const last = this.#listings.get(inode);
    if (last === undefined || !isCurrent(handle, last)) {
      this.#listings.set(inode, { changes: inode.directory.changes, parent: inode.stored.parent, filledAtMs: null });
    }
    const own = this.#handles.get(handle);
    if (own === null || (own !== undefined && isCurrent(handle, own))) return;
    return volume.namespace.kernel?.invalidateInode(inode.ino);
  }
}

function isCurrent({ inode, volume }: DirectoryHandle, { changes, parent }: Listing): boolean {
  return volume.namespace.directories.isDirectoryHeld(inode) && inode.directory.changes === changes && inode.stored.parent === parent;
}
