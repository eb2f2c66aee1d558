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

export const SUMS_SUFFIX = "-sums";
export const ENTRY_BYTES = 8;
/** The values of entry 0 for a database with a WAL. */
const OPEN = 1;
const CLOSED = 0;
/** The offset of the u32be in the first page that counts the transactions of a database with a rollback journal. */
const CHANGE_COUNTER_AT = 24;

/** Both supported architectures are little-endian. */
const entry = new Uint32Array(ENTRY_BYTES / Uint32Array.BYTES_PER_ELEMENT);

export function sumsPath(database: string): string {
  return database + SUMS_SUFFIX;
}

/** It differs for any two values of one entry. It is never 0 together with its value, so a block of zeros holds no entry. */
function checkOf(index: number, value: number): number {
  return ~(value ^ index) >>> 0;
}

/** The content of the sums of a closed database with this content. */
export function sumsOf(database: Uint8Array): Uint32Array {
  const pages = database.length / PAGE_BYTES;
  const entries = new Uint32Array((pages + 1) * entry.length);
  for (let page = 1; page <= pages; page++) {
    const sum = Bun.hash.crc32(database.subarray((page - 1) * PAGE_BYTES, page * PAGE_BYTES));
    entries.set([sum, checkOf(page, sum)], page * entry.length);
  }
  return entries;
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
  readonly #isReadOnly: boolean;
  #fd: number | null = null;
  /** Sums were changed for pages that SQLite has not synced yet. */
  #isChanged = false;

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
      // Sums that cannot follow their pages must go.
      removeSums(this.#database);
    }
    return this.#fd;
  }

  /** Forgets a file that somebody has deleted. Other connections use its successor. */
  #followPath(): void {
    if (this.#fd !== null && fstatSync(this.#fd).nlink === 0) this[Symbol.dispose]();
  }

  #get(index: number): number | null {
    try {
      const fd = this.#open();
      if (fd === null || readSync(fd, entry, 0, ENTRY_BYTES, index * ENTRY_BYTES) < ENTRY_BYTES) return null;
    } catch {
      return null;
    }
    const value = entry[0] as number;
    return entry[1] === checkOf(index, value) ? value : null;
  }

  /** Returns false if the file may still have the former value. */
  #set(index: number, value: number): boolean {
    try {
      const fd = this.#open();
      entry[0] = value;
      entry[1] = checkOf(index, value);
      return fd === null || writeSync(fd, entry, 0, ENTRY_BYTES, index * ENTRY_BYTES) === ENTRY_BYTES;
    } catch {
      return false;
    }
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

  /** Checks a page that was read from the database file. `content` is null if the file ends before the page does. */
  accepts(page: number, content: Uint8Array | null): boolean {
    const found = content === null ? null : Bun.hash.crc32(content);
    let known = this.#get(page);
    if (known !== null && known !== found) {
      this.#followPath();
      known = this.#get(page);
    }
    if (known === null && found !== null && !this.#isReadOnly) this.#set(page, found);
    return known === null || known === found;
  }

  /** Records a page that was written. A full disk costs sums, but never the write. @throws system errors */
  written(page: number, content: Uint8Array): void {
    if (!this.#isChanged) this.#followPath();
    this.#isChanged = true;
    if (!this.#set(page, Bun.hash.crc32(content))) this.#cut(page);
  }

  /** Durably forgets the sums behind this many pages. A sum without its page would show a file that was cut. @throws system errors */
  truncate(pages: number): void {
    if (this.#cut(pages + 1)) this.sync();
  }

  /** @throws system errors */
  sync(): void {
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
    if (changeCounterOf(firstPage) <= (this.#get(0) ?? -1)) return;
    this.truncate(0);
    this.recordChanges(firstPage);
  }

  [Symbol.dispose](): void {
    if (this.#fd !== null) closeSync(this.#fd);
    this.#fd = null;
  }
}
