/**
 * Counts the bytes that only snapshots keep, which a volume's quota leaves out: the rows of the history, and the chunks whose references
 * all come from those rows. `kept` in chunk_refs is the number of such references, and `kept` in chunk_sums the sum of such chunks.
 *
 * Earlier releases open a shard with these additions, so triggers maintain them, as in tables/chunk-sizes.ts. The rows that the history had
 * before are counted in the background, from the highest rowid down. Until then the count is too low, and a quota is stricter.
 *
 * kept_rows(bytes, uncounted) has one row: the bytes of the history's rows above the rowid `uncounted`. snapshots.bytes is the live bytes
 * at the snapshot's creation, or null if unknown. Release 0.5.0 added all this without a new user_version.
 */
import type { Database, Statement } from "bun:sqlite";
import { CHUNK_ID_BYTES } from "#common/protocol/limits.ts";
import { chargedOf } from "../tables/chunk-sizes.ts";

/** Rows and chunk references that one slice counts: about a millisecond. */
const SLICE_ITEMS = 256;

/** The size of a row of the history, in SQL. A directory's counters count with their value only. */
export const deadBytesOf = (row: string): string =>
  `iif(typeof(${row}.key) = 'integer', length(${row}.value), max(length(${row}.value), length(${row}.key) + ifnull(length(${row}.chunks), 0)))`;

/** A row's part of the sum in chunk_sums, in SQL. */
export const retainedOf = (row: string): string => `iif(${row}.refs <= ${row}.kept, ${chargedOf(row)}, 0)`;

const addToRetained = (list: string, change: number): string => `UPDATE chunk_refs SET kept = max(0, kept + ${change}) WHERE id IN (
  WITH RECURSIVE ends(at) AS (SELECT ${CHUNK_ID_BYTES} UNION ALL SELECT at + ${CHUNK_ID_BYTES} FROM ends WHERE at + ${CHUNK_ID_BYTES} < length(${list}))
  SELECT substr(${list}, at + 1 - ${CHUNK_ID_BYTES}, ${CHUNK_ID_BYTES}) FROM ends)`;

function historyTriggers(event: "INSERT" | "DELETE", row: string, change: number): string {
  const when = `AFTER ${event} ON history WHEN ${row}.rowid > (SELECT uncounted FROM kept_rows)`;
  return `CREATE TRIGGER kept_row_${row} ${when} BEGIN UPDATE kept_rows SET bytes = bytes + ${change} * ${deadBytesOf(row)}; END;
CREATE TRIGGER kept_chunks_${row} ${when} AND ${row}.chunks IS NOT NULL BEGIN ${addToRetained(`${row}.chunks`, change)}; END;`;
}

/** kept_rows has one row. `uncounted`: the history is counted above this rowid, also where SQLite uses a rowid again. */
const SCHEMA = `
ALTER TABLE chunk_refs ADD COLUMN kept INTEGER NOT NULL DEFAULT 0;
ALTER TABLE chunk_sums ADD COLUMN kept INTEGER NOT NULL DEFAULT 0;
CREATE TABLE kept_rows(bytes INTEGER NOT NULL, uncounted INTEGER NOT NULL);
INSERT INTO kept_rows SELECT 0, ifnull(max(rowid), 0) FROM history;
${historyTriggers("INSERT", "new", 1)}
${historyTriggers("DELETE", "old", -1)}
CREATE TRIGGER kept_changed AFTER UPDATE ON chunk_refs WHEN ${retainedOf("new")} != ${retainedOf("old")} BEGIN
  INSERT INTO chunk_sums(part, charged, counted, kept, changes) VALUES(substr(new.id, 1, 1), 0, 0, ${retainedOf("new")} - ${retainedOf("old")}, 1)
    ON CONFLICT(part) DO UPDATE SET kept = kept + excluded.kept, changes = changes + 1;
END;
`;

export const RETAINED_BYTES_QUERY = "SELECT bytes + (SELECT total(kept) FROM chunk_sums) AS bytes FROM kept_rows";

export interface RetainedStatements {
  retainedBytes: Statement<{ bytes: number }, []>;
  isRetainedOnly: Statement<{ one: number }, [Uint8Array]>;
  uncounted: Statement<{ uncounted: number }, []>;
  lastUncounted: Statement<{ row: number; chunks: Uint8Array | null; bytes: number }, []>;
  countChunks: Statement<unknown, [Uint8Array]>;
  countRow: Statement<unknown, [number, number]>;
}

export function hasRetainedCounts(db: Database): boolean {
  using table = db.prepare("SELECT 1 FROM sqlite_master WHERE name = 'kept_rows'");
  return table.get() !== null;
}

/** Call it in a transaction, for a shard that has a history and the sizes of chunks. It reads and rewrites no row. */
export function addRetainedCounts(db: Database): void {
  db.run(SCHEMA);
}

export function prepareRetainedStatements(db: Database): RetainedStatements {
  return {
    retainedBytes: db.prepare(RETAINED_BYTES_QUERY),
    isRetainedOnly: db.prepare("SELECT 1 AS one FROM chunk_refs WHERE id = ? AND refs <= kept"),
    uncounted: db.prepare("SELECT uncounted FROM kept_rows"),
    lastUncounted: db.prepare(`SELECT rowid AS row, chunks, ${deadBytesOf("history")} AS bytes FROM history
      WHERE rowid <= (SELECT uncounted FROM kept_rows) ORDER BY rowid DESC LIMIT 1`),
    countChunks: db.prepare(addToRetained("?1", 1)),
    countRow: db.prepare("UPDATE kept_rows SET bytes = bytes + ?, uncounted = ?"),
  };
}

/** Counts some of the rows that an earlier release has added. Returns whether there may be more. @throws SQLite's errors */
export function countSlice(sql: RetainedStatements): boolean {
  for (let items = 0; items < SLICE_ITEMS;) {
    const next = sql.lastUncounted.get();
    if (next === null) {
      sql.countRow.run(0, 0);
      return false;
    }
    if (next.chunks !== null) sql.countChunks.run(next.chunks);
    sql.countRow.run(next.bytes, next.row - 1);
    items += 1 + (next.chunks?.length ?? 0) / CHUNK_ID_BYTES;
  }
  return true;
}
