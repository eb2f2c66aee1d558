/**
 * Finds the chunks whose counts lie on bad pages, from the records that refer to them. A grant may only read referenced chunks, so such a
 * page would otherwise keep its mounts from reading intact files.
 */
import { hasHistoryTables } from "../history/tables.ts";
import { chunkIdOf, readableChunks } from "../tables/chunk-list.ts";
import { isCorruptFile } from "../tables/errors.ts";
import { readableRows, rowsByRowid } from "./readable-rows.ts";
import type { ShardWriter } from "./writer.ts";

/** Rows and lookups in one step: about a millisecond. */
const STEP_ITEMS = 256;
/** This bounds the memory at some 100 MiB. A page has about 80 counts, but the table's root may be bad. */
const FOUND_MAX = 1_000_000;

/** Reads all records, a step at a time. The result stays valid, because a count on a bad page cannot drop. @returns chunkNames */
export function* uncountedChunks({ db, sql, faults }: ShardWriter): Generator<void, Set<string>> {
  const isCounted = (name: string): boolean => {
    try {
      sql.refs.get(chunkIdOf(name));
      return true;
    } catch (error) {
      const failure = faults.explain(error);
      if (isCorruptFile(failure)) return false;
      throw failure;
    }
  };
  const found = new Set<string>();
  let items = 0;
  for (const table of hasHistoryTables(db) ? ["records", "history"] : ["records"]) {
    for (const row of readableRows(rowsByRowid<{ chunks: Uint8Array | null }>(db, table, "chunks"), faults)) {
      if (++items % STEP_ITEMS === 0) yield;
      for (const name of readableChunks(row?.chunks ?? null)) {
        if (!isCounted(name) && found.add(name).size === FOUND_MAX) return found;
        if (++items % STEP_ITEMS === 0) yield;
      }
    }
  }
  return found;
}
