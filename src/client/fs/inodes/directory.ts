/** The cached entries of a directory: some names, negative entries, or the complete listing. */

import type { FileId } from "#client/crypto/file-id.ts";
import type { Counters } from "#common/protocol/messages.ts";
import type { Name } from "../posix/vfs.ts";
import type { ListedEntry } from "../shard/staged-tree.ts";
import { DirectoryContention } from "./directory-contention.ts";

/** An entry; `number` 0: the name is known to be absent. */
export interface DirectoryEntry {
  readonly number: number;
  readonly fileId: FileId;
  readonly type: number;
  readonly version: number;
  readonly cookie: number;
}

/** Entries from one cookie to another, in order. */
export interface Page {
  items: ListedEntry[];
  /** The page has every entry with a cookie above this one, up to its last item's. */
  after: number;
  /** There are entries beyond the last item. */
  more: boolean;
  /** Directory.changes when the page was read, and whether a lease covers it. */
  changes: number;
  isLeased: boolean;
}

/** Negative entries per directory. At the limit all are evicted. */
const ABSENT_NAMES_MAX = 4_096;
/** Entries that one directory keeps in memory (some 150 bytes each); larger directories are read page by page. */
export const DIRECTORY_ENTRIES_MAX = 131_072;

/** After this many misses, a small directory is listed. */
export const LOOKUPS_BEFORE_LISTING = 2;

/** Counts the entries that all directories of a namespace hold. */
export interface DirectoryMemory {
  entries: number;
}

export class Directory {
  readonly #memory: DirectoryMemory;
  #entries = new Map<Name, DirectoryEntry>();
  /** Expired entries, which are used again during an outage. */
  #expired: { readonly entries: Map<Name, DirectoryEntry>; isComplete: boolean } | null = null;
  #absentCount = 0;
  /** Lookup misses since the cache was last cleared. After a few, a listing is cheaper. */
  missCount = 0;
  /** The size of the last listing that a change has outdated. */
  lostEntries = 0;
  /** How often all entries were dropped or expired. */
  resets = 0;
  /** How often the directory's files were opened for reading. */
  readOpenCount = 0;
  /** Whether the directory was or is being prefetched, and has not been used yet. */
  isPrefetched = false;
  /** Whether the directory has had too many entries for a lookup to list it. */
  wasLarge = false;
  /** ../prefetch/large-directories.ts follows the directory, and would lose its listed names if the inode were evicted. */
  isFollowed = false;
  /** A listing in progress that others may wait for. */
  listing: Promise<void> | null = null;
  /** For each readdir that has only its first page, the names that this mount has added since. */
  additions: Set<Name>[] | null = null;
  /** Whether such a readdir would list the directory next, and no lookup has done that for it yet. */
  isListingDue = false;
  /** The running fetch of a first page, which other readdirs wait for. */
  firstPage: Promise<Page> | null = null;
  /** Every entry with a cookie of up to this is cached. */
  knownUpTo = 0;
  /** The node recalls the entries before it responds to another mount's change. */
  isLeased = false;
  /** Incremented by each local change and each invalidation, so that responses to older requests are ignored. */
  changes = 0;
  /** What this mount has done last to the directory. null: nothing since its entries were dropped, so another mount may have changed it. */
  lastOwnChange: "creation" | "entry" | null = null;
  #isComplete = false;
  /** The cursor of nextToLease. */
  #toLease: Iterator<DirectoryEntry, undefined> | null = null;
  /** Names that nextToLease returns before it uses its cursor. */
  #expected: Name[] = [];
  /** The bump counter at the last complete listing, this client's bumps since, and the highest counter seen. */
  #baseBumps = 0;
  #ownBumps = 0;
  #seenBumps = 0;
  /** The contention with other mounts for this directory. null: no change of this mount has ever had to wait for that of another. */
  contention: DirectoryContention | null = null;

  constructor(memory: DirectoryMemory) {
    this.#memory = memory;
  }

  /** The node has refused a change, because that of another mount comes first. */
  contended(): void {
    this.contention ??= new DirectoryContention();
    this.contention.renew();
  }

  /** Every entry is known: a name that isn't here does not exist. */
  get isComplete(): boolean {
    return this.#isComplete && !this.#hasForeignBumps;
  }

  /** A response has shown that another mount changed the names after the last complete listing. */
  get #hasForeignBumps(): boolean {
    return this.#baseBumps + this.#ownBumps < this.#seenBumps;
  }

  /** Nothing is cached that could be stale. */
  get isEmpty(): boolean {
    return this.#entries.size === 0 && !this.#isComplete && !this.isLeased;
  }

  get entries(): ReadonlyMap<Name, DirectoryEntry> {
    return this.#entries;
  }

  get presentCount(): number {
    return this.#entries.size - this.#absentCount;
  }

  /** Returns the entry, one with number 0 if the name is known to be absent, or undefined on a cache miss. */
  find(name: Name): DirectoryEntry | undefined {
    return this.#entries.get(name) ?? (this.isComplete ? ABSENT : undefined);
  }

  /** An application is about to use these entries, so it will change them next if it changes any. */
  expectChanges(names: Name[]): void {
    this.#expected = names;
    this.#toLease = null;
  }

  /** The inode numbers of the next `count` entries, each once per listing. For lease-ahead.ts. */
  nextToLease(count: number): number[] {
    if (this.#expected.length > 0) return this.#expected.splice(0, count).flatMap((name) => this.#entries.get(name)?.number || []);
    this.#toLease ??= this.#entries.values();
    const numbers: number[] = [];
    while (numbers.length < count) {
      const entry = this.#toLease.next().value;
      if (entry === undefined) break;
      if (entry.number !== 0) numbers.push(entry.number);
    }
    return numbers;
  }

  /** Like find, among the expired entries. */
  findExpired(name: Name): DirectoryEntry | undefined {
    return this.#expired?.entries.get(name) ?? (this.expiredEntries === null ? undefined : ABSENT);
  }

  /** All names that the kernel may have cached, including negative and expired entries. */
  *everKnown(): Generator<[Name, DirectoryEntry]> {
    yield* this.#entries;
    if (this.#expired !== null) for (const known of this.#expired.entries) if (!this.#entries.has(known[0])) yield known;
  }

  /** The expired entries; null unless they were complete, and are not known to be outdated. */
  get expiredEntries(): ReadonlyMap<Name, DirectoryEntry> | null {
    return this.#expired?.isComplete === true && !this.#hasForeignBumps ? this.#expired.entries : null;
  }

  /** Caches an entry from a response, unless the directory has changed since the request. `askedAt` is `changes` at that time. */
  learn(name: Name, entry: DirectoryEntry | null, askedAt: number): void {
    if (askedAt === this.changes) this.#put(name, entry);
    else this.seenEntry(name, entry);
  }

  /** Call it for an entry in a response that may not be cached. An outage must not bring back a state that the response has refuted. */
  seenEntry(name: Name, entry: DirectoryEntry | null): void {
    if (this.isLeased) return;
    const number = entry?.number ?? 0;
    if ((this.find(name)?.number ?? number) !== number) this.forgetName(name);
    else if ((this.findExpired(name)?.number ?? number) !== number) this.#forgetExpired(name);
  }

  /** Applies this client's own change. A null `entry` removes the name. */
  apply(name: Name, entry: DirectoryEntry | null): void {
    this.changes++;
    this.lastOwnChange = "entry";
    if (this.additions !== null && entry !== null && this.find(name)?.number === 0) for (const names of this.additions) names.add(name);
    this.#put(name, entry);
  }

  #put(name: Name, entry: DirectoryEntry | null): void {
    const count = this.#entries.size;
    this.#place(name, entry);
    this.#memory.entries += this.#entries.size - count;
    if (this.presentCount > DIRECTORY_ENTRIES_MAX) this.forget();
  }

  #place(name: Name, entry: DirectoryEntry | null): void {
    const before = this.#entries.get(name);
    if (before?.number === 0) this.#absentCount--;
    if (entry !== null) {
      this.#entries.set(name, entry);
      return;
    }
    if (before !== undefined) this.#entries.delete(name);
    if (this.isComplete) return;
    if (this.#absentCount >= ABSENT_NAMES_MAX) this.#dropAbsent();
    this.#entries.set(name, ABSENT);
    this.#absentCount++;
  }

  /** Invalidates one name, also for an outage. */
  forgetName(name: Name): void {
    this.#forgetExpired(name);
    const before = this.#entries.get(name);
    this.changes++;
    this.#isComplete = false;
    this.knownUpTo = 0;
    if (before === undefined) return;
    if (before.number === 0) this.#absentCount--;
    this.#entries.delete(name);
    this.#memory.entries--;
  }

  #forgetExpired(name: Name): void {
    if (this.#expired === null) return;
    this.#expired.isComplete = false;
    if (this.#expired.entries.delete(name)) this.#memory.entries--;
  }

  /** Marks the listing as complete for this value of the bump counter. */
  markComplete(bumps: number): void {
    this.#memory.entries -= this.#absentCount;
    this.#dropAbsent();
    this.#isComplete = true;
    this.#toLease = null;
    this.#baseBumps = bumps;
    this.#ownBumps = 0;
    this.#seenBumps = bumps;
    this.#dropExpired();
  }

  /** Records the counters after this client's own change. */
  ownChange(counters: Counters): void {
    this.#ownBumps++;
    this.seen(counters);
  }

  /** Records the counters of any response. A bump that is not ours means that names have changed. */
  seen(counters: Counters): void {
    if (counters.bumps > this.#seenBumps) this.#seenBumps = counters.bumps;
  }

  /** Drops the entries after another mount's change. `entries`: the directory's size before it. */
  changedElsewhere(entries: number): void {
    if (this.#isComplete) this.lostEntries = entries;
    this.forget();
  }

  forget(): void {
    this.#dropExpired();
    this.#memory.entries -= this.#entries.size;
    this.#entries.clear();
    this.#begin();
  }

  /** Expires the entries. They are kept for use during an outage. */
  expire(): void {
    const before = this.#expired;
    if (before === null || this.isComplete) {
      this.#dropExpired();
      this.#expired = { entries: this.#entries, isComplete: this.isComplete };
      this.#entries = new Map();
    } else {
      this.#memory.entries -= before.entries.size + this.#entries.size;
      for (const [name, entry] of this.#entries) before.entries.set(name, entry);
      this.#memory.entries += before.entries.size;
      this.#entries.clear();
    }
    this.#begin();
  }

  #dropExpired(): void {
    this.#memory.entries -= this.#expired?.entries.size ?? 0;
    this.#expired = null;
  }

  #begin(): void {
    this.#expected = [];
    this.#toLease = null;
    this.#absentCount = 0;
    this.#isComplete = false;
    this.isLeased = false;
    this.lastOwnChange = null;
    this.missCount = 0;
    this.knownUpTo = 0;
    this.resets++;
    this.readOpenCount = 0;
    this.changes++;
  }

  #dropAbsent(): void {
    if (this.#absentCount === 0) return;
    for (const [name, entry] of this.#entries) if (entry.number === 0) this.#entries.delete(name);
    this.#absentCount = 0;
  }
}

const ABSENT: DirectoryEntry = { number: 0, fileId: "", type: 0, version: 0, cookie: 0 };
