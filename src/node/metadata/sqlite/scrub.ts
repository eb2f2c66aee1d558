/** Checks a shard's records, live and in snapshots, in short steps between which it may change. verify.ts checks more, but blocks. */
import type { Database } from "bun:sqlite";
import { NodeError } from "#common/protocol/errors.ts";
import { inodeOfKey } from "#common/protocol/model/record-keys.ts";
import type { RowPosition, ScrubStep } from "../engine.ts";
import { hasHistoryTables } from "../history/tables.ts";
import { decodeChunkList } from "../tables/chunk-list.ts";
import { prepareOrder, requireAscending, requireOrderAround } from "../tables/chunk-order.ts";
import { connectToShard, type RecordRow, recordCrc } from "../tables/database.ts";
import { toNodeError } from "../tables/errors.ts";

/** Limits of one step: about a millisecond. */
const STEP_ROWS = 64;
const STEP_BYTES = 256 * 1024;
const STEP_PLAIN_ROWS = 2_048;
/** The approximate size of a row without a checksum. */
export const PLAIN_ROW_BYTES = 40;

const TABLES: readonly RowPosition["table"][] = ["records", "history", "counters", "chunk_refs"];
const PLAIN_KEY = { counters: "ino", chunk_refs: "id" };

type Key = RowPosition["after"];

interface TableStep extends Omit<ScrubStep, "next"> {
  /** The step's last key, or null if the table has ended. */
  readonly last: Key | null;
}

/** Reads find a row through its index entry, which no checksum covers. */
const INDEX_ENTRY = {
  records: "records AS i INDEXED BY sqlite_autoindex_records_1 WHERE i.key = t.key",
  history: "history AS i INDEXED BY history_by_key WHERE i.key = t.key AND i.died = t.died AND i.version = t.version",
};

interface ScrubbedRow extends RecordRow {
  row: number;
  /** A number for a directory's counters in the history. */
  key: Uint8Array | number;
  chunks: Uint8Array | null;
  isIndexed: number;
}

function isIntact({ key, version, link, crc, chunks, value, isIndexed }: ScrubbedRow): boolean {
  try {
    decodeChunkList(chunks);
    // Counters have no checksum.
    if (typeof key === "number") JSON.parse(new TextDecoder().decode(value));
    return isIndexed === 1 && (typeof key === "number" || recordCrc(key, version, link, value) === crc);
  } catch {
    // This includes a column whose type has changed.
    return false;
  }
}

function nameOf({ key }: ScrubbedRow): string {
  return key instanceof Uint8Array ? `${key.toHex()} (inode ${inodeOfKey(key)})` : `counters (inode ${key})`;
}

/** `from` is null for the first step. @throws SQLite errors; NodeError "damaged" */
export function scrubStep(db: Database, from: RowPosition | null): ScrubStep & { readonly next: RowPosition | null } {
  const { table, after } = from ?? ({ table: "records", after: 0 } satisfies RowPosition);
  const { last, ...found } = table === "records" || table === "history" ? checkRows(db, table, after) : readPages(db, table, after);
  if (last !== null) {
    // The scrub would never end.
    if (!isAbove(last, after)) throw new NodeError("damaged", `the rows of table ${table} are out of order`);
    return { ...found, next: { table, after: last } };
  }
  const next = TABLES.slice(TABLES.indexOf(table) + 1).find((name) => name !== "history" || hasHistoryTables(db));
  return { ...found, next: next === undefined ? null : { table: next, after: 0 } };
}

/** Compares keys in SQLite's order, where numbers precede blobs. */
function isAbove(key: Key, other: Key): boolean {
  if (typeof key === "number") return typeof other === "number" && key > other;
  return typeof other === "number" || Buffer.compare(key, other) > 0;
}

function checkRows(db: Database, table: keyof typeof INDEX_ENTRY, after: Key): TableStep {
  using rows = db.prepare<ScrubbedRow, [Key]>(
    `SELECT rowid AS row, key, version, link, crc, chunks, value, EXISTS(SELECT 1 FROM ${INDEX_ENTRY[table]} AND i.rowid = t.rowid) AS isIndexed
      FROM ${table} AS t WHERE rowid > ? ORDER BY rowid`,
  );
  const corrupt: string[] = [];
  let [count, bytes] = [0, 0];
  for (const row of rows.iterate(after)) {
    if (!isIntact(row)) corrupt.push(nameOf(row));
    bytes += (row.value?.length ?? 0) + (row.chunks?.length ?? 0);
    if (++count === STEP_ROWS || bytes >= STEP_BYTES) return { corrupt, bytes, last: row.row };
  }
  return { corrupt, bytes, last: null };
}

/** These rows have no checksum, but SQLite notices a malformed page, and a corrupt chunk id may be out of order. */
function readPages(db: Database, table: keyof typeof PLAIN_KEY, after: Key): TableStep {
  const key = PLAIN_KEY[table];
  using page = db.prepare<{ id: Key }, [Key, number]>(`SELECT ${key} AS id FROM ${table} WHERE ${key} > ? ORDER BY ${key} LIMIT ?`);
  // The extra row vouches for the id behind which the next step begins.
  const rows = page.all(after, STEP_PLAIN_ROWS + 1);
  if (table === "chunk_refs") {
    requireAscending(rows);
    const order = prepareOrder(db);
    using _below = order.below;
    using _above = order.above;
    if (after instanceof Uint8Array) requireOrderAround(order, after);
  }
  const last = rows[STEP_PLAIN_ROWS - 1]?.id ?? null;
  return { corrupt: [], bytes: last === null ? 0 : STEP_PLAIN_ROWS * PLAIN_ROW_BYTES, last };
}

/** Scrubs a copy of a shard that nothing has open. @returns its first corrupt record, or the database's error; null if it is intact @throws NodeError */
export async function corruptionOfCopy(path: string): Promise<string | NodeError | null> {
  try {
    using db = connectToShard(path, false);
    for (let step = scrubStep(db, null); ; step = scrubStep(db, step.next)) {
      if (step.corrupt.length > 0 || step.next === null) return step.corrupt[0] ?? null;
      await new Promise((resolve) => setImmediate(resolve));
    }
  } catch (error) {
    const failure = toNodeError(error);
    if (failure.code === "damaged") return failure;
    throw failure;
  }
}
