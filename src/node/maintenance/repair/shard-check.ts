/** Checks the rows of a shard whose pages and structure are sound. Its corruption may be older than the checksums of its pages. */
import type { Database } from "bun:sqlite";
import { inodeOfKey, prefixEnd } from "#common/protocol/model/record-keys.ts";
import type { SumsPosition } from "#node/metadata/engine.ts";
import { hasHistoryTables } from "#node/metadata/history/tables.ts";
import { FIRST_SUMS, sumsStep } from "#node/metadata/sqlite/scrub-sums.ts";
import { ChunkIdSet } from "#node/metadata/tables/chunk-id-set.ts";
import { readableIds } from "#node/metadata/tables/chunk-list.ts";
import { hasChunkSizes } from "#node/metadata/tables/chunk-sizes.ts";
import { type KeyedRecordRow, recordCrc } from "#node/metadata/tables/database.ts";
import { Losses } from "./losses.ts";
import { chunkLists } from "./shard-references.ts";

/** For each row that a deferred delete or a purge has begun with, the number of references that it has released. */
function releasedOf(db: Database, hasHistory: boolean): Map<string, number> {
  using drops = db.prepare<{ prefix: Uint8Array; done: number }, []>("SELECT prefix, done FROM drops WHERE done > 0");
  using first = db.prepare<{ row: number }, [Uint8Array, Uint8Array | null]>(
    "SELECT rowid AS row FROM records WHERE key >= ? AND key < ? ORDER BY key LIMIT 1",
  );
  using purges = hasHistory ? db.prepare<{ row: number; done: number }, []>("SELECT row, done FROM purges WHERE done > 0") : null;
  return new Map([
    ...drops.all().map(({ prefix, done }) => [`records ${first.get(prefix, prefixEnd(prefix))?.row}`, done] as const),
    ...(purges?.all() ?? []).map(({ row, done }) => [`history ${row}`, done] as const),
  ]);
}

function hasRightReferences(db: Database, hasHistory: boolean): boolean {
  const released = releasedOf(db, hasHistory);
  using declared = new ChunkIdSet();
  for (const { table, row, chunks } of chunkLists(db, hasHistory)) {
    const ids = readableIds(chunks);
    if (ids.length === 0) return false;
    for (let i = released.get(`${table} ${row}`) ?? 0; i < ids.length; i++) declared.add(ids.at(i));
  }
  using counted = db.prepare<{ id: Uint8Array; refs: number }, []>("SELECT id, refs FROM chunk_refs");
  for (const { id, refs } of counted.iterate()) if (declared.delete(id) !== refs) return false;
  for (const _ of declared) return false;
  for (let at: SumsPosition | null = hasChunkSizes(db) ? FIRST_SUMS : null; at !== null;) {
    const { wrong, next } = sumsStep(db, at);
    if (wrong.length > 0) return false;
    at = next;
  }
  return true;
}

/** Returns the records that fail their checksum, which need no repair, or null if the shard must be rebuilt. @throws SQLite's errors */
export function checkRows(db: Database): Losses | null {
  const hasHistory = hasHistoryTables(db);
  const losses = new Losses();
  using last = db.prepare<{ value: number }, []>("SELECT value FROM meta WHERE name = 'lastSeq'");
  const lastSeq = last.get()?.value ?? 0;
  for (const table of hasHistory ? ["records", "history"] : ["records"]) {
    using rows = db.prepare<KeyedRecordRow, []>(`SELECT key, version, link, crc, value FROM ${table} WHERE typeof(key) != 'integer'`);
    for (const { key, version, link, crc, value } of rows.iterate()) {
      if (!(key instanceof Uint8Array && value instanceof Uint8Array) || version > lastSeq) return null;
      if (recordCrc(key, version, link, value) !== crc) losses[table === "records" ? "lost" : "lostInSnapshots"].add(inodeOfKey(key));
    }
  }
  return hasRightReferences(db, hasHistory) ? losses : null;
}
