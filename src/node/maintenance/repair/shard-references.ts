/** Counts the chunk references of a rebuilt shard again. The triggers of the new database derive the sums from them. */
import type { Database } from "bun:sqlite";
import { inodeOfKey } from "#common/protocol/model/record-keys.ts";
import { countSlice, prepareRetainedStatements } from "#node/metadata/history/retained-bytes.ts";
import { encodeChunkList, readableIds } from "#node/metadata/tables/chunk-list.ts";
import type { Losses } from "./losses.ts";
import type { Tree } from "./trees.ts";

interface ListRow {
  readonly table: string;
  readonly row: number;
  readonly key: Uint8Array;
  readonly chunks: Uint8Array;
  /** It is 0 for a record that is lost. */
  readonly valueBytes: number;
}

/** Yields the rows that have a list of chunks. @throws SQLite's errors */
export function* chunkLists(db: Database, hasHistory: boolean): Generator<ListRow> {
  for (const table of hasHistory ? ["records", "history"] : ["records"]) {
    using lists = db.prepare<ListRow, []>(
      `SELECT '${table}' AS "table", rowid AS row, key, chunks, length(value) AS valueBytes FROM ${table} WHERE chunks IS NOT NULL`,
    );
    yield* lists.iterate();
  }
}

/**
 * `old` is the former chunk_refs. With `isHalfReleased`, it lacks some references of a record that was being deleted.
 * The history's rows must be uncounted. @throws SQLite and system errors
 */
export function countReferences(db: Database, old: Tree, isHalfReleased: boolean, hasHistory: boolean, losses: Losses): void {
  using keep = db.prepare("INSERT OR IGNORE INTO chunk_refs(id, refs, since, bytes, counted) VALUES(?, 0, 0, ?, ?)");
  // The node looks up a size that is missing.
  for (const { values, isSuspect } of old.rows()) keep.run(values[0] ?? null, isSuspect ? null : (values[3] ?? null), values[4] ? 1 : 0);
  using add = db.prepare("INSERT INTO chunk_refs(id, refs, since) VALUES(?, 1, 0) ON CONFLICT(id) DO UPDATE SET refs = refs + 1");
  const unreadable: Omit<ListRow, "chunks">[] = [];
  for (const { chunks, ...row } of chunkLists(db, hasHistory)) {
    const ids = readableIds(chunks);
    if (ids.length === 0) unreadable.push(row);
    for (let i = 0; i < ids.length; i++) add.run(ids.at(i));
  }
  // A record whose list is corrupt is still readable. It gets every chunk that has lost a reference, which includes its own.
  const surplus = unreadable.some(({ valueBytes }) => valueBytes > 0) ? surplusOf(db, old) : [];
  for (const { table, row, key, valueBytes } of unreadable) {
    const ids = valueBytes > 0 ? surplus : [];
    db.run(`UPDATE ${table} SET chunks = ? WHERE rowid = ?`, [encodeChunkList(ids), row]);
    for (const id of ids) add.run(id);
    if (valueBytes === 0 || (old.isWhole && !isHalfReleased)) continue;
    // Nothing can protect its chunks from garbage collection, so the record must not pass for intact.
    db.run(`UPDATE ${table} SET crc = crc + 1 WHERE rowid = ?`, [row]);
    losses[table === "records" ? "lost" : "lostInSnapshots"].add(inodeOfKey(key));
  }
  db.run("UPDATE chunk_refs SET since = ? WHERE refs = 0", [Date.now()]);
  if (!hasHistory) return;
  const retained = prepareRetainedStatements(db);
  while (countSlice(retained));
}

function surplusOf(db: Database, old: Tree): Uint8Array[] {
  using refs = db.prepare<{ refs: number }, [Uint8Array]>("SELECT refs FROM chunk_refs WHERE id = ?");
  const counts = old.rows().map(({ values }) => values as [Uint8Array, number]);
  return counts.flatMap(([id, count]) => (count > (refs.get(id)?.refs ?? 0) ? [new Uint8Array(id)] : [])).toArray();
}
