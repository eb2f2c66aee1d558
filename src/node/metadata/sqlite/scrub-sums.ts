/** Compares chunk_sums with the rows of chunk_refs (../tables/chunk-sizes.ts), in short steps between which both may change. */
import type { Database } from "bun:sqlite";
import { CHUNK_ID_BYTES, CHUNK_PARTS } from "#common/protocol/limits.ts";
import type { PartSums, SumsPosition } from "../engine.ts";
import { hasRetainedCounts, retainedOf } from "../history/retained-bytes.ts";
import { chargedOf, countedOf } from "../tables/chunk-sizes.ts";

/** Rows in one step: about a millisecond. A part's statements cost as much as PART_ROWS. */
const STEP_ROWS = 2_048;
const PART_ROWS = 16;
const SUMS = ["charged", "counted", "retained"] as const;
const NO_SUMS: PartSums = { charged: 0, counted: 0, retained: 0, changes: 0 };

export const FIRST_SUMS: SumsPosition = { table: "chunk_sums", part: 0, after: Uint8Array.of(0), found: null };

export interface WrongSums {
  readonly part: number;
  readonly stored: PartSums;
  readonly found: PartSums;
}

/** A part that has changed between two of its steps is left to the next scrub. @throws SQLite errors */
export function sumsStep(db: Database, from: SumsPosition): { wrong: WrongSums[]; rows: number; next: SumsPosition | null } {
  const [retainedSum, retainedRow] = hasRetainedCounts(db) ? ["kept", retainedOf("r")] : ["0", "0"];
  using sums = db.prepare<PartSums, [Uint8Array]>(
    `SELECT charged, counted, ${retainedSum} AS retained, changes FROM chunk_sums WHERE part = ?`,
  );
  using add = db.prepare<{ rows: number; last: Uint8Array } & Omit<PartSums, "changes">, [Uint8Array, Uint8Array, number]>(
    `SELECT count(*) AS rows, max(id) AS last, total(${chargedOf("r")}) AS charged, total(${countedOf("r")}) AS counted,
      total(${retainedRow}) AS retained
      FROM (SELECT * FROM chunk_refs WHERE id > ? AND id <= ? ORDER BY id LIMIT ?) AS r`,
  );
  const wrong: WrongSums[] = [];
  let [position, rows, cost] = [from, 0, 0];
  while (cost < STEP_ROWS) {
    const { part, after } = position;
    const stored = sums.get(Uint8Array.of(part)) ?? NO_SUMS;
    const before = position.found ?? { ...NO_SUMS, changes: stored.changes };
    const read = add.get(after, new Uint8Array(CHUNK_ID_BYTES).fill(0xff).fill(part, 0, 1), STEP_ROWS);
    const found = { ...before };
    for (const sum of SUMS) found[sum] += read?.[sum] ?? 0;
    rows += read?.rows ?? 0;
    cost += PART_ROWS + (read?.rows ?? 0);
    if (read?.rows === STEP_ROWS) return { wrong, rows, next: { ...position, after: read.last, found } };
    if (found.changes === stored.changes && SUMS.some((sum) => found[sum] !== stored[sum])) wrong.push({ part, stored, found });
    if (part + 1 === CHUNK_PARTS) return { wrong, rows, next: null };
    position = { ...FIRST_SUMS, part: part + 1, after: Uint8Array.of(part + 1) };
  }
  return { wrong, rows, next: position };
}

/** Call it in a transaction, in the turn of the step that found them. */
export function repairSums(db: Database, { part, stored, found }: WrongSums): void {
  using replace = db.prepare("INSERT OR REPLACE INTO chunk_sums(part, charged, counted, changes) VALUES(?, ?, ?, ?)");
  replace.run(Uint8Array.of(part), found.charged, found.counted, stored.changes + 1);
  if (found.retained > 0) db.run("UPDATE chunk_sums SET kept = ? WHERE part = ?", [found.retained, Uint8Array.of(part)]);
}
