/**
 * Checks the copies for the metadata backup. Every page must match its sum, and SQLite checks all trees and indexes.
 *
 * Reading every record costs as much as storing the copy, so that is done only for a shard's first copy after the node's start, and after
 * any sign of corruption. Otherwise a page with the same sum as in the last intact copy is intact too. Any other page has passed through
 * memory and the WAL, where it had no sum, so its records are checked.
 */
import { closeSync, openSync, readFileSync, readSync } from "node:fs";
import { setImmediate as nextTurn } from "node:timers/promises";
import type { NodeError } from "#common/protocol/errors.ts";
import { badPagesOf, stepsWithoutSums } from "#common/sqlite/database-files.ts";
import { ENTRY_BYTES, sumsPath } from "#common/sqlite/page-sums.ts";
import { PAGE_BYTES } from "#ffi/sqlite/page-hooks.ts";
import { rowsOfLeaf } from "#node/maintenance/repair/btree-page.ts";
import { hasPointerMap, pageWithRowOf } from "#node/maintenance/repair/pointer-map.ts";
import type { Shard } from "#node/metadata/engine.ts";
import { areRowsIntact, corruptionOfCopy } from "#node/metadata/sqlite/scrub.ts";
import { connectImmutable } from "#node/metadata/tables/database.ts";
import { isCorruption, toNodeError } from "#node/metadata/tables/errors.ts";
import { corruptionOfStructure } from "./structure-check.ts";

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
    using opened = new DisposableStack();
    const fd = opened.adopt(openSync(path, "r"), closeSync);
    const db = opened.use(connectImmutable(path));
    const read = (page: number): Buffer => {
      const content = Buffer.alloc(PAGE_BYTES);
      readSync(fd, content, 0, PAGE_BYTES, (page - 1) * PAGE_BYTES);
      return content;
    };
    // Shrinking moves overflow pages, and may leave the pages of their rows as they are. Only a database with a pointer map shrinks.
    const hasMap = hasPointerMap({ read });
    const seen = new Set<number>();
    for (const changed of changedPages(sumsBefore, readFileSync(sumsPath(path)))) {
      await nextTurn();
      const page = hasMap ? pageWithRowOf({ read }, changed, seen) : changed;
      const rows = page === null ? null : rowsOfLeaf(read(page));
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
  /** The content of the file of sums of each shard's last intact copy. */
  readonly #lastIntact = new WeakMap<Shard, Buffer>();

  /** `path` is a closed copy of `shard`. @returns as corruptionOfCopy @throws NodeError; system errors */
  async corruptionOf(shard: Shard, path: string, isSuspect: boolean): Promise<string | NodeError | null> {
    const last = this.#lastIntact.get(shard);
    this.#lastIntact.delete(shard);
    const areRecordsIntact = last !== undefined && !isSuspect && (await areChangesIntact(path, last));
    const ofRows = areRecordsIntact ? null : await corruptionOfCopy(path);
    const found = ofRows === null || typeof ofRows === "string" ? ((await corruptionOfStructure(path)) ?? ofRows) : ofRows;
    if (found !== null) return found;
    // A full disk may have left the copy without sums.
    if (stepsWithoutSums(path).length === 0) this.#lastIntact.set(shard, readFileSync(sumsPath(path)));
    return null;
  }
}
