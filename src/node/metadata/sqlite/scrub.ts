/**
 * Checks a shard's records, live and in snapshots, in short steps between which it may change. verify.ts checks more, but blocks.
 * The pages have checksums too, but those cannot show corruption that is older than they are, or that an operator has accepted.
 */
import type { Database } from "bun:sqlite";
import { setImmediate as nextTurn } from "node:timers/promises";
import { discard } from "#common/discard.ts";
import { NodeError } from "#common/protocol/errors.ts";
import { inodeOfKey } from "#common/protocol/model/record-keys.ts";
import { corruptFileError } from "#common/sqlite/checked-database.ts";
import { badPagesOf, describeBadPages } from "#common/sqlite/database-files.ts";
import type { RowPosition, ScrubStep } from "../engine.ts";
import { hasHistoryTables } from "../history/tables.ts";
import { decodeChunkList } from "../tables/chunk-list.ts";
import { connectToShard, type RecordRow, recordCrc } from "../tables/database.ts";
import { toNodeError } from "../tables/errors.ts";

/** Limits of one step: about a millisecond. */
const STEP_ROWS = 64;
const STEP_BYTES = 256 * 1024;

export const FIRST_ROWS: RowPosition = { table: "records", after: 0 };

interface ScrubbedRow extends RecordRow {
  row: number;
  /** A number for a directory's counters in the history. */
  key: Uint8Array | number;
  chunks: Uint8Array | null;
}

function isIntact({ key, version, link, crc, chunks, value }: ScrubbedRow): boolean {
  try {
    decodeChunkList(chunks);
    // Counters have no checksum.
    if (typeof key === "number") JSON.parse(new TextDecoder().decode(value));
    return typeof key === "number" || recordCrc(key, version, link, value) === crc;
  } catch (error) {
    // This includes a column whose type has changed.
    discard(error, TypeError, RangeError);
    return false;
  }
}

function nameOf({ key }: ScrubbedRow): string {
  return key instanceof Uint8Array ? `${key.toHex()} (inode ${inodeOfKey(key)})` : `counters (inode ${key})`;
}

/** @throws SQLite errors; NodeError "damaged" */
export function scrubRows(db: Database, { table, after }: RowPosition): ScrubStep & { readonly next: RowPosition | null } {
  using rows = db.prepare<ScrubbedRow, [number]>(
    `SELECT rowid AS row, key, version, link, crc, chunks, value FROM ${table} WHERE rowid > ? ORDER BY rowid`,
  );
  const corrupt: string[] = [];
  let [count, bytes] = [0, 0];
  for (const row of rows.iterate(after)) {
    if (!isIntact(row)) corrupt.push(nameOf(row));
    bytes += (row.value?.length ?? 0) + (row.chunks?.length ?? 0);
    if (++count < STEP_ROWS && bytes < STEP_BYTES) continue;
    // The scrub would never end.
    if (row.row <= after) throw new NodeError("damaged", `the rows of table ${table} are out of order`);
    return { corrupt, bytes, next: { table, after: row.row } };
  }
  return { corrupt, bytes, next: table === "records" && hasHistoryTables(db) ? { table: "history", after: 0 } : null };
}

/** Checks `count` rows from the rowid `first` on, in the records and in the history. @throws SQLite errors */
export function areRowsIntact(db: Database, first: number, count: number): boolean {
  const areIntact = (table: RowPosition["table"]): boolean => {
    const sql = `SELECT key, version, link, crc, chunks, value FROM ${table} WHERE rowid >= ? ORDER BY rowid LIMIT ?`;
    return Iterator.from(db.query<ScrubbedRow, [number, number]>(sql).iterate(first, count)).every(isIntact);
  };
  return areIntact("records") && (!hasHistoryTables(db) || areIntact("history"));
}

/** Scrubs a copy of a shard that nothing has open. @returns its first corrupt record, or the database's error; null if it is intact @throws NodeError */
export async function corruptionOfCopy(path: string): Promise<string | NodeError | null> {
  try {
    const badPages = await badPagesOf(path);
    if (badPages.length > 0) throw corruptFileError(describeBadPages(badPages));
    using db = connectToShard(path, false);
    for (let step = scrubRows(db, FIRST_ROWS); ; step = scrubRows(db, step.next)) {
      if (step.corrupt.length > 0 || step.next === null) return step.corrupt[0] ?? null;
      await nextTurn();
    }
  } catch (error) {
    const failure = toNodeError(error);
    if (failure.code === "damaged") return failure;
    throw failure;
  }
}
