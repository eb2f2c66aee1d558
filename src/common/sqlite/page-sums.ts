/**
 * A checksum for each page of a database, in the file DATABASE-sums. Kept apart from its page, a sum also reveals a lost or misplaced write.
 *
 * Entry N belongs to page N. An entry that is missing, unreadable or fails its own check is unknown, and the next read of the page sets
 * it. So databases of earlier releases need no rewrite, and a bad file of sums raises no alarm. Entry 0 shows whether another
 * program has written pages. docs/internals/FORMATS.md has the layout.
 */
import { closeSync, existsSync, fdatasyncSync, fstatSync, ftruncateSync, openSync, readSync, rmSync, writeSync } from "node:fs";
import { dirname } from "node:path";
import { codeOf } from "#common/code-of.ts";
import { openOwned } from "#common/process/owned-file.ts";
import { syncPath } from "#common/process/replace-file.ts";
import { PAGE_BYTES } from "#ffi/sqlite/page-hooks.ts";

const SUMS_SUFFIX = "-sums";
export const ENTRY_BYTES = 8;
/** The values of entry 0 for a database with a WAL. */
const OPEN = 1;
const CLOSED = 0;
/** The offset of the u32be in the first page that counts the transactions of a database with a rollback journal. */
const CHANGE_COUNTER_AT = 24;

/** An entry is a value and its check. Both supported architectures are little-endian. */
const ENTRY_WORDS = 2;
/** Entries are read and written in blocks, because a system call for each page would cost a third as much as the page itself. */
const BLOCK_ENTRIES = 512;
/** A connection caches up to 1 MiB of entries, for 512 MiB of its database. */
const CACHED_BLOCKS_MAX = 256;

/** The errors of a change on a read-only disk, or by a user who may only read. */
const READ_ONLY_CODES = ["EROFS", "EACCES", "EPERM"];

const entry = new Uint32Array(ENTRY_WORDS);

export function sumsPath(database: string): string {
  return database + SUMS_SUFFIX;
}

/** It differs for any two values of one entry. It is never 0 together with its value, so a block of zeros holds no entry. */
function checkOf(index: number, value: number): number {
  return ~(value ^ index) >>> 0;
}

function putEntry(entries: Uint32Array, at: number, index: number, value: number): void {
  entries[at * ENTRY_WORDS] = value;
  entries[at * ENTRY_WORDS + 1] = checkOf(index, value);
}

function entryOf(entries: Uint32Array, at: number, index: number): number | null {
  const value = entries[at * ENTRY_WORDS] as number;
  return entries[at * ENTRY_WORDS + 1] === checkOf(index, value) ? value : null;
}

/** The content of the sums of a closed database with this content. */
export function sumsOf(database: Uint8Array): Uint32Array {
  const pages = database.length / PAGE_BYTES;
  const entries = new Uint32Array((pages + 1) * ENTRY_WORDS);
  for (let page = 1; page <= pages; page++)
    putEntry(entries, page, page, Bun.hash.crc32(database.subarray((page - 1) * PAGE_BYTES, page * PAGE_BYTES)));
  return entries;
}

/** The first page from `first` to `last` that has no entry in the content of a file of sums, or null. */
export function firstUnknownPage(sums: Uint32Array, first: number, last: number): number | null {
  for (let page = first; page <= last; page++) if (entryOf(sums, page, page) === null) return page;
  return null;
}

/** Deletes the sums durably, which accepts the database as it is. @throws system errors */
export function removeSums(database: string): void {
  if (!existsSync(sumsPath(database))) return;
  rmSync(sumsPath(database), { force: true, recursive: true });
  syncPath(dirname(database));
}

/** Like removeSums, for a database that may be open. @throws system errors */
export function forgetSums(database: string): void {
  if (!existsSync(sumsPath(database))) return;
  using sums = new PageSums(database);
  sums.truncate(0);
}

function changeCounterOf(firstPage: Uint8Array): number {
  return new DataView(firstPage.buffer, firstPage.byteOffset).getUint32(CHANGE_COUNTER_AT);
}

/** Threads and processes may share the file: SQLite never lets one of them read a page that another is writing. */
export class PageSums implements Disposable {
  readonly #database: string;
  #isReadOnly: boolean;
  /** The sums are outdated, but are in a file that cannot be changed. */
  #isIgnored = false;
  #fd: number | null = null;
  /** Sums were changed for pages that SQLite has not synced yet. */
  #isChanged = false;
  /** Cached entries, by the first index of their block. */
  readonly #blocks = new Map<number, Uint32Array>();
  /** The sums of consecutive pages that are not in the file yet. */
  #run: { readonly entries: Uint32Array; readonly first: number; count: number } | null = null;
  #runEntries: Uint32Array | null = null;

  /** With `isReadOnly`, the file is neither created nor changed. */
  constructor(database: string, isReadOnly = false) {
    this.#database = database;
    this.#isReadOnly = isReadOnly;
  }

  /** Returns null if there is no file and none can be created, as on a full disk. @throws system errors */
  #open(): number | null {
    if (this.#fd !== null) return this.#fd;
    const path = sumsPath(this.#database);
    try {
      this.#fd = this.#isReadOnly ? openSync(path, "r") : openOwned(path, "r+");
    } catch (error) {
      if (this.#isReadOnly || codeOf(error) === "EMFILE" || codeOf(error) === "ENFILE") throw error;
      this.#isReadOnly = !this.#remove();
      if (this.#isReadOnly) return this.#open();
    }
    return this.#fd;
  }

  /**
   * Sums that cannot follow their pages must go. Returns false if the directory is read-only. The sums then still check each read, and
   * a write of a page fails. @throws system errors
   */
  #remove(): boolean {
    try {
      removeSums(this.#database);
      return true;
    } catch (error) {
      if (READ_ONLY_CODES.includes(codeOf(error))) return false;
      throw error;
    }
  }

  /** Forgets a file that somebody has deleted. Other connections use its successor. */
  #followPath(): void {
    if (this.#fd !== null && fstatSync(this.#fd).nlink === 0) this.#close();
  }

  /** Leaves the entries that cannot be read as 0. */
  #read(entries: Uint32Array, first: number): Uint32Array {
    try {
      const fd = this.#open();
      if (fd !== null) readSync(fd, entries, 0, entries.byteLength, first * ENTRY_BYTES);
    } catch {
      entries.fill(0);
    }
    return entries;
  }

  #get(index: number): number | null {
    return entryOf(this.#read(entry.fill(0), index), 0, index);
  }

  /** It may be outdated, so it can only confirm a page. */
  #cached(page: number): number | null {
    const at = page % BLOCK_ENTRIES;
    let block = this.#blocks.get(page - at);
    if (block === undefined) {
      if (this.#blocks.size === CACHED_BLOCKS_MAX) return null;
      block = this.#read(new Uint32Array(BLOCK_ENTRIES * ENTRY_WORDS), page - at);
      this.#blocks.set(page - at, block);
    }
    return entryOf(block, at, page);
  }

  /** Call it when another connection has written pages. A cached sum would confirm a page whose write was lost. */
  dropCache(): void {
    if (this.#blocks.size > 0) this.#blocks.clear();
  }

  /** Returns false if the file may still have the former entries. */
  #write(entries: Uint32Array, first: number, count: number): boolean {
    try {
      const fd = this.#open();
      return fd === null || writeSync(fd, entries, 0, count * ENTRY_BYTES, first * ENTRY_BYTES) === count * ENTRY_BYTES;
    } catch {
      return false;
    }
  }

  #set(index: number, value: number): void {
    putEntry(entry, 0, index, value);
    this.#write(entry, index, 1);
  }

  /** A full disk costs sums, but never the write of a page. @throws system errors */
  #flush(): void {
    const run = this.#run;
    if (run === null) return;
    if (!this.#write(run.entries, run.first, run.count)) this.#cut(run.first);
    this.#run = null;
  }

  /** Returns whether any entry was cut off. @throws system errors */
  #cut(entries: number): boolean {
    const fd = this.#open();
    if (fd === null || fstatSync(fd).size <= entries * ENTRY_BYTES) return false;
    ftruncateSync(fd, entries * ENTRY_BYTES);
    this.#isChanged = true;
    return true;
  }

  knows(page: number): boolean {
    return this.#get(page) !== null;
  }

  /** Checks a page that was read from the database file. `content` is null if the file ends before the page does. @throws system errors */
  accepts(page: number, content: Uint8Array | null): boolean {
    if (this.#isIgnored) return true;
    this.#flush();
    const found = content === null ? null : Bun.hash.crc32(content);
    if (found !== null && found === this.#cached(page)) return true;
    this.#followPath();
    const known = this.#get(page);
    if (known === null && found !== null && !this.#isReadOnly) this.#set(page, found);
    return known === null || known === found;
  }

  /** Records a page that was written. Other connections see its sum after sync(). @throws system errors */
  written(page: number, content: Uint8Array): void {
    if (!this.#isChanged) this.#followPath();
    this.#isChanged = true;
    this.dropCache();
    if (this.#run !== null && (page !== this.#run.first + this.#run.count || this.#run.count === BLOCK_ENTRIES)) this.#flush();
    this.#runEntries ??= new Uint32Array(BLOCK_ENTRIES * ENTRY_WORDS);
    this.#run ??= { entries: this.#runEntries, first: page, count: 0 };
    putEntry(this.#run.entries, this.#run.count++, page, Bun.hash.crc32(content));
  }

  /** Durably forgets the sums behind this many pages. A sum without its page would show a file that was cut. @throws system errors */
  truncate(pages: number): void {
    this.#flush();
    this.dropCache();
    if (this.#cut(pages + 1)) this.sync();
  }

  /** @throws system errors */
  sync(): void {
    this.#flush();
    if (this.#isChanged && this.#fd !== null) fdatasyncSync(this.#fd);
    this.#isChanged = false;
  }

  /**
   * Whether another program has closed the database after a crash, such as sqlite3 or a command of an earlier release. It has then moved
   * pages from the WAL into the file, without their sums.
   */
  get isOutdated(): boolean {
    return this.#get(0) === OPEN && !existsSync(`${this.#database}-wal`);
  }

  /** Call it before the database gets a WAL. @throws system errors */
  markOpen(): void {
    if (this.isOutdated && this.#cut(0)) this.sync();
    if (this.#get(0) !== OPEN) this.#set(0, OPEN);
  }

  /** Call it once the database has no WAL. */
  markClosed(): void {
    this.#set(0, CLOSED);
  }

  /** For a database with a rollback journal: call it with the first page that was written. */
  recordChanges(firstPage: Uint8Array): void {
    this.#set(0, changeCounterOf(firstPage));
  }

  /** The same for the first page that was read. It forgets all sums if another program has committed a transaction. @throws system errors */
  compareChanges(firstPage: Uint8Array): void {
    this.dropCache();
    if (changeCounterOf(firstPage) <= (this.#get(0) ?? -1)) return;
    this.#isIgnored = this.#isReadOnly;
    if (this.#isIgnored) return;
    this.truncate(0);
    this.recordChanges(firstPage);
  }

  #close(): void {
    if (this.#fd !== null) closeSync(this.#fd);
    this.#fd = null;
  }

  [Symbol.dispose](): void {
    try {
      this.#flush();
    } finally {
      this.#close();
    }
  }
}
