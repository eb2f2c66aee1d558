/**
 * Makes a connection keep the checksums of its pages (page-sums.ts), and fail with SQLITE_CORRUPT where it reads a page that differs.
 *
 * A crash needs no recovery here. SQLite syncs the file, and with it the sums, before it gives up a page's copy in the WAL or the rollback
 * journal. Until then it reads the page from the WAL, or restores it from the journal and so writes its sum again.
 */

import type { Database } from "bun:sqlite";
import { existsSync, statSync } from "node:fs";
import { hookPages, PAGE_BYTES } from "#ffi/sqlite/page-hooks.ts";
import { describeBadPages } from "./database-files.ts";
import { PageSums } from "./page-sums.ts";

/** An immutable connection only reads, and its database has no WAL. */
type Journaling = "wal" | "rollback" | "immutable";

/** A new database gets this page only after its first one is durable. */
const LATER_PAGE = 3;

interface Checks {
  readonly sums: PageSums;
  isSuspended: boolean;
  /** The pages that have failed. */
  readonly bad: Set<number>;
  onBadPage?: (page: number) => void;
}
const checksOf = new WeakMap<Database, Checks>();

/** The error has SQLite's code for a corrupt file. */
export function corruptFileError(message: string): Error {
  return Object.assign(new Error(message), { code: "SQLITE_CORRUPT" });
}

/**
 * Call it with a new connection to `path`, before its first statement. It returns the connection, or closes it and throws.
 * @throws SQLITE_CORRUPT if the file has lost all its content; system errors
 */
export function withPageSums(db: Database, path: string, journaling: Journaling): Database {
  const sums = new PageSums(path, journaling === "immutable");
  try {
    if (statSync(path).size < PAGE_BYTES && sums.knows(LATER_PAGE)) throw corruptFileError("the file has lost its content");
    if (journaling === "immutable" && sums.isOutdated) {
      sums[Symbol.dispose]();
      return db;
    }
    if (journaling === "wal") sums.markOpen();
  } catch (error) {
    sums[Symbol.dispose]();
    db.close();
    throw error;
  }
  const checks: Checks = { sums, isSuspended: false, bad: new Set() };
  checksOf.set(db, checks);
  hookPages(db, {
    accepts: (page, content) => {
      if (checks.isSuspended) return true;
      if (journaling === "rollback" && page === 1 && content !== null) sums.compareChanges(content);
      const isIntact = sums.accepts(page, content);
      if (!isIntact) {
        checks.bad.add(page);
        checks.onBadPage?.(page);
      }
      return isIntact;
    },
    written: (page, content) => {
      sums.written(page, content);
      if (journaling === "rollback" && page === 1) sums.recordChanges(content);
    },
    truncating: (pages) => sums.truncate(pages),
    synced: () => sums.sync(),
    closed: () => {
      if (journaling === "wal" && !existsSync(`${path}-wal`)) sums.markClosed();
      sums[Symbol.dispose]();
    },
  });
  return db;
}

/** Call it when another connection has checkpointed the database. */
export function rereadSums(db: Database): void {
  checksOf.get(db)?.sums.dropCache();
}

/** Calls `listener` for each failed read of a page, inside SQLite's call. It must not use the connection. */
export function watchBadPages(db: Database, listener: (page: number) => void): void {
  const checks = checksOf.get(db);
  if (checks !== undefined) checks.onBadPage = listener;
}

/** Runs `work` without checking the pages that it reads. Pages that it writes still get their sums. */
export function withoutPageChecks<T>(db: Database, work: () => T): T {
  const checks = checksOf.get(db) as Checks;
  checks.isSuspended = true;
  try {
    const result = work();
    // Later statements must not find unchecked pages in the cache.
    db.run("PRAGMA shrink_memory");
    return result;
  } finally {
    checks.isSuspended = false;
  }
}

/** Reads all used pages that are not cached. It blocks, so it suits small databases. @throws SQLITE_CORRUPT; other errors of SQLite */
export function requireIntactPages(db: Database): void {
  const { bad } = checksOf.get(db) as Checks;
  try {
    // Its other findings are harmless, or show when the rows are read.
    using check = db.prepare("PRAGMA quick_check");
    check.all();
  } catch (error) {
    if (bad.size === 0) throw error;
  }
  if (bad.size > 0) throw corruptFileError(describeBadPages([...bad]));
}
