/** A manifest's database, as the classes for its tables use it. */
import type { SQLQueryBindings } from "bun:sqlite";

/** Rows per query of a scan. Scans read in pages, because an open cursor would conflict with updates. */
export const SCAN_ROWS = 256;

export interface Tables {
  /** @throws ManifestError */
  get<Row>(sql: string, ...values: SQLQueryBindings[]): Row | null;
  /** @throws ManifestError */
  all<Row>(sql: string, ...values: SQLQueryBindings[]): Row[];
  /** Returns the number of changed rows. @throws ManifestError, or SQLite's error if the disk is full */
  run(sql: string, ...values: SQLQueryBindings[]): number;
  /** The ManifestError for corruption that the caller has found. */
  fault(what: string): Error;
}
