/** A closed database's file as numbered pages, whatever state it is in. */
import { constants, Database } from "bun:sqlite";
import { closeSync, fdatasyncSync, fstatSync, openSync, readSync, writeSync } from "node:fs";
import { pathToFileURL } from "node:url";
import { codeOf } from "#common/code-of.ts";
import { hasSums, pagesOf } from "#common/sqlite/database-files.ts";
import { PageSums } from "#common/sqlite/page-sums.ts";
import { PAGE_BYTES } from "#ffi/sqlite/page-hooks.ts";

/** Every method throws system errors. */
export class PageFile implements Disposable {
  readonly path: string;
  readonly pages: number;
  /** The pages that fail their checksum, including those that were cut off. */
  readonly bad = new Set<number>();
  readonly #fd: number;

  /** Reads the whole file, which must have no commits in a WAL. */
  constructor(path: string) {
    this.path = path;
    using opening = new DisposableStack();
    this.#fd = opening.adopt(openSync(path, "r+"), closeSync);
    this.pages = pagesOf(this.#fd);
    using sums = new PageSums(path, true);
    const { size } = fstatSync(this.#fd);
    const isChecked = hasSums(path);
    for (let page = 1; page <= this.pages || (isChecked && sums.knows(page)); page++) {
      const content = page * PAGE_BYTES <= size ? this.read(page) : null;
      if (isChecked && !sums.accepts(page, content)) this.bad.add(page);
    }
    opening.move();
  }

  /** The part outside the file reads as zeros. */
  read(page: number): Buffer {
    const content = Buffer.alloc(PAGE_BYTES);
    if (page >= 1 && page <= this.pages) readSync(this.#fd, content, 0, PAGE_BYTES, (page - 1) * PAGE_BYTES);
    return content;
  }

  /**
   * Restores the only bad page, if changing one bit gives it its checksum back. A CRC-32 identifies that bit. One in 131,072 pages with
   * another fault matches by chance, which is why the hundreds of bad pages of an outdated file of sums are not tried.
   */
  correctFlippedBit(): boolean {
    const [page] = this.bad;
    if (page === undefined || this.bad.size > 1 || page > this.pages) return false;
    using sums = new PageSums(this.path, true);
    const content = this.read(page);
    for (const [at, byte] of content.entries()) {
      for (let mask = 1; mask <= 0x80; mask <<= 1) {
        content[at] = byte ^ mask;
        if (!sums.accepts(page, content) || !sums.knows(page)) continue;
        writeSync(this.#fd, content, 0, PAGE_BYTES, (page - 1) * PAGE_BYTES);
        fdatasyncSync(this.#fd);
        this.bad.clear();
        return true;
      }
      content[at] = byte;
    }
    return false;
  }

  /** Reads through SQLite without the checksums of the pages. Returns null if the content makes SQLite or `read` fail. */
  query<T>(read: (db: Database) => T): T | null {
    try {
      using db = new Database(`${pathToFileURL(this.path).href}?immutable=1`, constants.SQLITE_OPEN_URI | constants.SQLITE_OPEN_READONLY);
      return read(db);
    } catch (error) {
      if (/^SQLITE_(CORRUPT|NOTADB|ERROR|TOOBIG)/.test(codeOf(error) || "SQLITE_ERROR")) return null;
      throw error;
    }
  }

  /** Whether SQLite finds each page used once, each tree in order, and each index equal to its table. */
  hasSoundStructure(): boolean {
    const verdict = this.query((db) => {
      using check = db.prepare<{ integrity_check: string }, []>("PRAGMA integrity_check(1)");
      return check.get()?.integrity_check;
    });
    // SQLite takes a file without a whole page for a new database.
    return verdict === "ok" && fstatSync(this.#fd).size >= PAGE_BYTES;
  }

  [Symbol.dispose](): void {
    closeSync(this.#fd);
  }
}
