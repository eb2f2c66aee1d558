/**
 * Fetches the entries of a large directory, with their inodes, ahead of an application that uses one after another. A listing brings them
 * too, but the cache may have evicted them before their use.
 *
 *   order             applications                                        the next entries come from
 *   of readdir        ls -l, tar, shutil.rmtree                           the node's next page
 *   by inode number   rm -r, du, chmod -R: fts(3) sorts 100,000 at once   the names that readdir has returned (listed-names.ts)
 *   by name           rsync, a shell's *, sorted(os.listdir())            the same names
 *
 * Entries enter the cache as those of any listing do, with leases. So a wrong prediction costs only time.
 */

import type { MaybePromise } from "#common/async/maybe-promise.ts";
import { discard } from "#common/discard.ts";
import type { Inode } from "../inodes/inode.ts";
import type { NamespaceCache } from "../inodes/namespace.ts";
import type { Name } from "../posix/vfs.ts";
import { COOKIE_END, COOKIE_MIN, cookieOf, hashAfterCookie } from "../shard/loaded.ts";
import type { ListedEntry } from "../shard/staged-tree.ts";
import { EntryRuns, type Run } from "./entry-runs.ts";
import { LIMITS } from "./limits.ts";
import { ListedNames, type SortedNames } from "./listed-names.ts";

export class LargeDirectoryPrefetch {
  /** The followed directories, the least recently used first. */
  readonly #directories = new Map<Inode, LargeDirectory>();
  #idleTimer: Timer | undefined;

  /** readdir returns these entries, which follow the cookie `after`. */
  onListed(namespace: NamespaceCache, dir: Inode, after: number, entries: readonly ListedEntry[]): void {
    const listed = this.#use(namespace, dir);
    listed.record(after, entries);
    let bytes = this.#directories.values().reduce((sum, { names }) => sum + names.bytes, 0);
    for (const [key, other] of this.#directories) {
      if (other === listed || bytes <= LIMITS.entries.namesBytes) return;
      bytes -= other.names.bytes;
      this.#drop(key);
    }
  }

  /** A name, or its inode, is not cached. Resolves when it may be; never rejects. */
  onEntryMiss(namespace: NamespaceCache, dir: Inode, name: Name): Promise<void> {
    return this.#use(namespace, dir).miss(name);
  }

  /** Like onEntryMiss, for an inode whose name the kernel still has, so that it asks by number. */
  onInodeMiss(namespace: NamespaceCache, number: number): MaybePromise<void> {
    for (const directory of this.#directories.values()) {
      if (directory.namespace !== namespace || namespace.peek(directory.dir.number) !== directory.dir) continue;
      const name = directory.nameOf(number);
      if (name !== null) return namespace.directories.fetchAhead(directory.dir, name);
    }
  }

  /** Drops all names, which are plaintext. */
  wipe(): void {
    for (const dir of this.#directories.keys()) this.#drop(dir);
  }

  #drop(dir: Inode): void {
    this.#directories.delete(dir);
    dir.directory.isFollowed = false;
  }

  #use(namespace: NamespaceCache, dir: Inode): LargeDirectory {
    clearTimeout(this.#idleTimer);
    this.#idleTimer = setTimeout(() => this.wipe(), LIMITS.entries.idleMs).unref();
    const directory = this.#directories.get(dir) ?? new LargeDirectory(namespace, dir);
    this.#directories.delete(dir);
    this.#directories.set(dir, directory);
    dir.directory.isFollowed = true;
    const [oldest = dir] = this.#directories.keys();
    if (this.#directories.size > LIMITS.entries.directoriesMax) this.#drop(oldest);
    return directory;
  }
}

class LargeDirectory {
  readonly namespace: NamespaceCache;
  readonly dir: Inode;
  readonly names = new ListedNames();
  readonly #runs = new EntryRuns();
  /** The mean distance between the cookies of two neighbours. */
  #cookiesPerEntry: number;
  /** The cookie of the last recorded name. */
  #lastCookie = 0;
  /** The directory's bump count when the recorded listing began; null: its first names are not recorded. */
  #listedBumps: number | null = null;
  #sorted: SortedNames | null = null;
  /** Misses since a name was recorded that `#sorted` lacks; null: it lacks none. */
  #unsortedMisses: number | null = null;
  /** The names were sorted, and a long run has followed their order, since the last one was recorded. */
  #areNamesUsed = false;
  /** Misses that are still to be ignored after a fetch that did not help. */
  #pausedMisses = 0;
  /** A running sort or fetch, for which misses wait. It never rejects. */
  #work: Promise<void> | null = null;

  constructor(namespace: NamespaceCache, dir: Inode) {
    this.namespace = namespace;
    this.dir = dir;
    this.#cookiesPerEntry = cookiesPerEntry(dir);
  }

  /** Records the listing that began last, because its application may use only the names that it has read so far. */
  record(after: number, entries: readonly ListedEntry[]): void {
    const bumps = this.dir.counters?.bumps ?? 0;
    const isRepeated = bumps === this.#listedBumps && entries.length === this.names.count;
    if (after < COOKIE_MIN && !isRepeated) {
      this.#keepLast(0);
      this.#listedBumps = bumps;
      this.#lastCookie = after;
      this.#cookiesPerEntry = cookiesPerEntry(this.dir);
    }
    if (after > this.#lastCookie && this.names.count > 0) return;
    for (const entry of entries) {
      if (entry.cookie <= this.#lastCookie) continue;
      // An application that lists on after using names works in batches, and sorts each batch by itself.
      if (this.#areNamesUsed || this.names.bytes > LIMITS.entries.namesBytes) this.#keepLast(LIMITS.entries.unreadNames);
      this.names.add(entry);
      this.#lastCookie = entry.cookie;
      this.#unsortedMisses = 0;
    }
  }

  #keepLast(count: number): void {
    this.names.keepLast(count);
    this.#listedBumps = null;
    this.#sorted = null;
    this.#areNamesUsed = false;
  }

  /** Records a miss by inode number, and returns the inode's name if it is known. */
  nameOf(number: number): Name | null {
    this.#sortIfDue();
    return this.#sorted?.nameOf(number) ?? null;
  }

  async miss(name: Name): Promise<void> {
    const { namespace, dir } = this;
    while (this.#work !== null) await this.#work;
    if (this.#pausedMisses-- > 0 || namespace.directories.isCached(dir, name)) return;
    const cookie = cookieOf(namespace.shard.nameHash(dir.number, name));
    const run = this.#runs.miss({ listing: cookie / this.#cookiesPerEntry, ...this.#sorted?.positionsOf(name) });
    if (run === null) return this.#sortIfDue();
    await this.#start(this.#fetch(run, name, cookie));
  }

  /** Counts a miss that no run explains. The names are sorted once such misses have cost about as much as a sort. */
  #sortIfDue(): void {
    if (this.#unsortedMisses === null || this.#work !== null) return;
    if (++this.#unsortedMisses * LIMITS.entries.sortedForMiss < this.names.count) return;
    this.#unsortedMisses = null;
    void this.#start(this.#sort());
  }

  async #sort(): Promise<void> {
    this.#sorted = await this.names.sort();
  }

  #start(work: Promise<void>): Promise<void> {
    const end = (): void => {
      this.#work = null;
    };
    this.#work = work.finally(end).catch(discard);
    return this.#work;
  }

  async #fetch(run: Run, missed: Name, cookie: number): Promise<void> {
    const { dir } = this;
    const { directories } = this.namespace;
    // The pause stays if the request fails, the node grants no leases, or it is too old to select entries.
    this.#pausedMisses = LIMITS.entries.pausedMisses;
    let names: Name[];
    if (run.order === "listing") {
      const { entries } = await directories.cachePage(dir, hashAfterCookie(cookie - 1), { limit: run.window });
      run.end = (entries.at(-1)?.dentry.cookie ?? cookie) / this.#cookiesPerEntry;
      names = entries.map(({ dentry }) => dentry.name);
    } else {
      this.#areNamesUsed ||= this.#unsortedMisses === null && run.window === LIMITS.entries.windowMax;
      names = this.#sorted?.between(run.order, run.at, run.end) ?? [];
      await directories.cacheNames(dir, names);
    }
    dir.directory.expectChanges(names);
    if (directories.isCached(dir, missed)) this.#pausedMisses = 0;
  }
}

function cookiesPerEntry({ counters }: Inode): number {
  return COOKIE_END / Math.max(counters?.entries ?? 0, 1);
}
