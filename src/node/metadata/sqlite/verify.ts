/** Checks a whole shard for corruption: `kiseki serve --verify`. */

import type { Database } from "bun:sqlite";
import { inodeOfKey } from "#common/protocol/model/record-keys.ts";
import { describeBadPages } from "#common/sqlite/database-files.ts";
import type { PartSums, SumsPosition } from "../engine.ts";
import { hasHistoryTables } from "../history/tables.ts";
import { ChunkIdSet } from "../tables/chunk-id-set.ts";
import { chunkIdOf, decodeChunkList } from "../tables/chunk-list.ts";
import { type KeyedRecordRow, recordCrc } from "../tables/database.ts";
import { FIRST_SUMS, sumsStep } from "./scrub-sums.ts";
import type { ShardWriter } from "./writer.ts";

/** Rows between two turns of the event loop. */
const STEP = 1_000;

/** Yields one line for each problem. `onChunk` gets each referenced chunk once. */
export async function* verifyShard(writer: ShardWriter, onChunk: (id: Uint8Array) => void): AsyncGenerator<string> {
  const { db } = writer;
  yield* verifyPages(writer);
  using integrity = db.prepare<{ integrity_check: string }, []>("PRAGMA integrity_check");
  for (const row of integrity.all()) {
    if (row.integrity_check !== "ok") yield `database: ${row.integrity_check}`;
  }
  yield* verifyReferences(db, onChunk);
  for (let at: SumsPosition | null = FIRST_SUMS; at !== null; ) {
    const { wrong, next } = sumsStep(db, at);
    for (const { part, stored, found } of wrong) {
      const sums = `are ${listed(stored)} bytes, their rows give ${listed(found)}`;
      yield `the sums of chunks ${Uint8Array.of(part).toHex()}* ${sums}; the node's next scrub corrects them`;
    }
    at = next;
  }
}

async function* verifyPages(writer: ShardWriter): AsyncGenerator<string> {
  const badPages: number[] = [];
  for (let after: number | null = 0; after !== null; await new Promise((resolve) => setImmediate(resolve))) {
    const { bad, next } = writer.checkPages(after);
    for (const page of bad) badPages.push(page);
    after = next;
  }
  if (badPages.length > 0) yield `database: ${describeBadPages(badPages)}`;
}

function listed({ charged, counted, kept }: PartSums): string {
  return `${charged}, ${counted} and ${kept}`;
}

/** Checks all records, and compares their chunk references with the counts. */
async function* verifyReferences(db: Database, onChunk: (id: Uint8Array) => void): AsyncGenerator<string> {
  using declared = new ChunkIdSet();
  yield* verifyRows(db, "records", "record", declared);
  if (hasHistoryTables(db)) yield* verifyRows(db, "history", "snapshot's record", declared);
  for (const id of declared) onChunk(id);
  using counted = db.prepare<{ id: Uint8Array; refs: number }, []>("SELECT id, refs FROM chunk_refs");
  for (const { id, refs } of counted.iterate()) {
    const expected = declared.delete(id);
    // A corrupt rowid or chunk list hides references from the scan of the records, and a copy of the namespace needs those chunks too.
    if (refs > 0 && expected === 0) onChunk(id);
    if (refs !== expected) yield `chunk ${id.toHex()}: counted ${refs} references, records declare ${expected}`;
  }
  for (const id of declared) yield `chunk ${id.toHex()}: counted 0 references, records declare ${declared.delete(id)}`;
}

/** Checks each record of a table, and adds its chunk references to `declared`. `what` names such a record. */
async function* verifyRows(db: Database, table: string, what: string, declared: ChunkIdSet): AsyncGenerator<string> {
  using page = db.prepare<KeyedRecordRow & { row: number; chunks: Uint8Array | null }, [number, number]>(
    `SELECT rowid AS row, key, version, link, crc, chunks, value FROM ${table} WHERE rowid > ? AND typeof(key) != 'integer' ORDER BY rowid LIMIT ?`,
  );
  for (let after = 0; ; ) {
    const rows = page.all(after, STEP);
    for (const row of rows) {
      if (recordCrc(row.key, row.version, row.link, row.value) !== row.crc) {
        yield `${what} ${row.key.toHex()} (inode ${inodeOfKey(row.key)}): checksum mismatch`;
      }
      let names: Iterable<string> = [];
      try {
        names = decodeChunkList(row.chunks);
      } catch {
        yield `${what} ${row.key.toHex()} (inode ${inodeOfKey(row.key)}): checksum mismatch in its chunk list`;
      }
      for (const name of names) declared.add(chunkIdOf(name));
    }
    const last = rows.at(-1);
    if (last === undefined) break;
    after = last.row;
    await new Promise((resolve) => setImmediate(resolve));
  }
}
