/** Reads all rows of a table that its bad pages leave readable. */
import type { Database } from "bun:sqlite";
import { isCorruptFile } from "../tables/errors.ts";
import type { ShardFaults } from "./faults.ts";

/** Rows of one query. */
const QUERY_ROWS = 1_000;

/** The rows of a table in the order of a number, which need not be unique. */
interface NumberedRows<Row> {
  /** The rows from this number on. */
  readonly from: (first: number) => Iterable<Row>;
  readonly numberOf: (row: Row) => number;
  /** All numbers are lower. */
  readonly end: number;
}

/** The records of the table `records` or `history`, with these columns. No query is running while the caller has a row. */
export function rowsByRowid<Columns>(db: Database, table: string, columns: string): NumberedRows<Columns & { row: number }> {
  type Row = Columns & { row: number };
  function* from(first: number): Generator<Row> {
    // The first query is short, because a search for readable rows needs only one.
    for (let [next, limit] = [first, 1]; ; limit = QUERY_ROWS) {
      const rows: Row[] = [];
      try {
        using query = db.prepare<Row, [number, number]>(
          `SELECT rowid AS row, ${columns} FROM ${table} WHERE rowid >= ? AND typeof(key) != 'integer' ORDER BY rowid LIMIT ?`,
        );
        for (const row of query.iterate(next, limit)) rows.push(row);
      } finally {
        // The rows before a bad page come before its error.
        yield* rows;
      }
      const last = rows.at(-1);
      if (last === undefined || last.row < next) return;
      next = last.row + 1;
    }
  }
  return { from, numberOf: ({ row }) => row, end: Number.MAX_SAFE_INTEGER };
}

/** Yields null for each gap, and otherwise each row once. @throws NodeError for other faults than corruption */
export function* readableRows<Row>(table: NumberedRows<Row>, faults: ShardFaults): Generator<Row | null> {
  for (let next = 0; next < table.end; next = firstReadable(table, next, faults)) {
    try {
      for (const row of table.from(next)) {
        next = Math.max(next, table.numberOf(row));
        yield row;
      }
      return;
    } catch (error) {
      requireCorruption(error, faults);
    }
    yield null;
  }
}

function requireCorruption(error: unknown, faults: ShardFaults): void {
  const failure = faults.explain(error);
  if (!isCorruptFile(failure)) throw failure;
}

/** The first number above `after` from which reading works. Numbers can be sparse, so the steps double, and are then halved. */
function firstReadable<Row>(table: NumberedRows<Row>, after: number, faults: ShardFaults): number {
  const isReadable = (first: number): boolean => {
    try {
      for (const _ of table.from(first)) break;
      return true;
    } catch (error) {
      requireCorruption(error, faults);
      return false;
    }
  };
  let [bad, good] = [after, after + 1];
  while (good < table.end && !isReadable(good)) [bad, good] = [good, Math.min(table.end, after + 2 * (good - after))];
  while (good - bad > 1) {
    const middle = bad + Math.floor((good - bad) / 2);
    if (isReadable(middle)) good = middle;
    else bad = middle;
  }
  return good;
}
