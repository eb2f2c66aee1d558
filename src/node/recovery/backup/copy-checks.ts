/**
 * Checks the copies for the metadata backup. Reading every record and index of a copy costs twice as much as storing it, so that is done
 * only for a shard's first copy after the node's start, once a day, and after any sign of corruption.
 *
 * In between, every page must match its sum. A page with the same sum as in the last intact copy is then intact too. Any other page has
 * passed through memory and the WAL, where it had no sum, so its records are checked.
 */
import { closeSync, openSync, readFileSync, readSync } from "node:fs";
import { setImmediate as nextTurn } from "node:timers/promises";
import type { NodeError } from "#common/protocol/errors.ts";
import { badPagesOf, stepsWithoutSums } from "#common/sqlite/database-files.ts";
import { ENTRY_BYTES, sumsPath } from "#common/sqlite/page-sums.ts";
import { PAGE_BYTES } from "#ffi/sqlite/page-hooks.ts";
import { mayBeUsedPage, rowsOfLeaf } from "#node/maintenance/repair/btree-page.ts";
import type { Shard } from "#node/metadata/engine.ts";
import { areRowsIntact, corruptionOfCopy } from "#node/metadata/sqlite/scrub.ts";
import { connectImmutable } from "#node/metadata/tables/database.ts";
import { isCorruption, toNodeError } from "#node/metadata/tables/errors.ts";
import { corruptionOfStructure } from "./structure-check.ts";

/** The full check finds a page of an index that went bad in memory. Once a day, it adds a twelfth to the cost of hourly backups. */
const FULL_CHECK_INTERVAL_MS = 24 * 3_600_000;

interface IntactCopy {
  /** The content of its file of sums. */
  readonly sums: Buffer;
  /** The performance.now() of the shard's last full check. */
  readonly fullCheckMs: number;
}

function changedPages(before: Buffer, now: Buffer): number[] {
  const pages: number[] = [];
  // An entry begins with its page's CRC-32.
  for (let at = ENTRY_BYTES; at + ENTRY_BYTES <= now.length; at += ENTRY_BYTES)
    if (at + ENTRY_BYTES > before.length || now.readUInt32LE(at) !== before.readUInt32LE(at)) pages.push(at / ENTRY_BYTES);
  return pages;
}

/** False is no proof of corruption. @throws NodeError */
async function areChangesIntact(path: string, sumsBefore: Buffer): Promise<boolean> {
  try {
    if (stepsWithoutSums(path).length > 0 || (await badPagesOf(path)).length > 0) return false;
    const sums = readFileSync(sumsPath(path));
    // Shrinking moves overflow pages, and leaves the pages of their rows as they are.
    if (sums.length < sumsBefore.length) return false;
    using opened = new DisposableStack();
    const fd = opened.adopt(openSync(path, "r"), closeSync);
    const db = opened.use(connectImmutable(path));
    const content = Buffer.alloc(PAGE_BYTES);
    for (const page of changedPages(sumsBefore, sums)) {
      await nextTurn();
      readSync(fd, content, 0, PAGE_BYTES, (page - 1) * PAGE_BYTES);
      if (page > 1 && !mayBeUsedPage(content)) return false;
      const rows = rowsOfLeaf(content);
      if (rows !== null && !areRowsIntact(db, rows.first, rows.count)) return false;
    }
    return true;
  } catch (error) {
    const failure = toNodeError(error);
    if (error instanceof RangeError || isCorruption(failure)) return false;
    throw failure;
  }
}

export class CopyChecks {
  readonly #lastIntact = new WeakMap<Shard, IntactCopy>();

  /** `path` is a closed copy of `shard`. @returns as corruptionOfCopy @throws NodeError; system errors */
  async corruptionOf(shard: Shard, path: string, isSuspect: boolean): Promise<string | NodeError | null> {
    const last = this.#lastIntact.get(shard);
    this.#lastIntact.delete(shard);
    let fullCheckMs = last?.fullCheckMs ?? 0;
    const isDue = last === undefined || isSuspect || performance.now() - fullCheckMs >= FULL_CHECK_INTERVAL_MS;
    if (isDue || !(await areChangesIntact(path, last.sums))) {
      fullCheckMs = performance.now();
      const ofRows = await corruptionOfCopy(path);
      const found = ofRows === null || typeof ofRows === "string" ? ((await corruptionOfStructure(path)) ?? ofRows) : ofRows;
      if (found !== null) return found;
    }
    // A full disk may have left the copy without sums.
    if (stepsWithoutSums(path).length === 0) this.#lastIntact.set(shard, { sums: readFileSync(sumsPath(path)), fullCheckMs });
    return null;
  }
}
