/**
 * Frees the history that only a deleted snapshot saw, in slices of about a millisecond. A purge keeps its position in the database, in the
 * transaction of its work, so it resumes after a crash. Purges run in order: only the first can have left a row half released.
 */
import { readableIds } from "../tables/chunk-list.ts";
import { dropReference, type RefStatements } from "../tables/chunk-refs.ts";
import type { HistoryStatements, PurgeRow } from "./tables.ts";

/** Rows that one slice examines. */
const SLICE_ROWS = 128;
/** References that one slice decrements. */
const SLICE_REFS = 256;
/** Bytes of values after which a slice ends. */
const SLICE_BYTES = 1024 * 1024;

/** @returns the size of the removed values @throws SQLite's errors */
export function purgeSlice(
  sql: HistoryStatements,
  live: RefStatements,
  purge: PurgeRow,
  isSeen: (version: number, died: number) => boolean,
): number {
  const rows = sql.deadRows.all(purge.died, purge.row, purge.until, SLICE_ROWS + 1);
  const timeMs = Date.now();
  let refsLeft = SLICE_REFS;
  let freedBytes = 0;
  for (const [index, { row, version, died }] of rows.entries()) {
    if (index === SLICE_ROWS || freedBytes >= SLICE_BYTES) {
      sql.setPurge.run(purge.seq, purge.until, died, row, 0);
      return freedBytes;
    }
    if (isSeen(version, died)) continue;
    const { chunks = null, bytes = 0 } = sql.deadChunks.get(row) ?? {};
    const ids = readableIds(chunks);
    const done = row === purge.row ? purge.done : 0;
    // retained-bytes.ts counts a row until it is removed, so only one that exceeds a whole slice is left half released.
    const end = ids.length - done > refsLeft && refsLeft < SLICE_REFS ? done : Math.min(ids.length, done + refsLeft);
    for (let i = done; i < end; i++) dropReference(live, ids.at(i), timeMs);
    refsLeft -= end - done;
    if (end < ids.length) {
      sql.setPurge.run(purge.seq, purge.until, died, row, end);
      return freedBytes;
    }
    sql.removeDead.run(row);
    freedBytes += bytes;
  }
  sql.removePurge.run(purge.seq);
  return freedBytes;
}
