/** The table chunk_refs counts the records, live and in the history, that reference each chunk. */
import { violated } from "#common/metrics/invariants.ts";
import type { Statements } from "./database.ts";

/** The count of a chunk whose true count is unknown. No deletions bring it down to 0, and `kiseki serve --verify` reports it. */
const UNKNOWN_REFS = 2 ** 40;

export type RefStatements = Pick<Statements, "dropRef" | "setRefs">;

/** A reference that was never counted may not be the only one, so its chunk is kept. @throws SQLite's errors */
export function dropReference(sql: RefStatements, id: Uint8Array, timeMs: number): void {
  if (sql.dropRef.run(timeMs, id).changes > 0) return;
  violated("reference counts", { chunk: id.toHex() });
  sql.setRefs.run(id, UNKNOWN_REFS);
}
