/** Checks a whole shard for corruption: `kiseki serve --verify`. It goes on behind a bad page, so that a backup gets all chunks that are left. */

import type { Database } from "bun:sqlite";
import { setImmediate as nextTurn } from "node:timers/promises";
import { discard } from "#common/discard.ts";
import { inodeOfKey } from "#common/protocol/model/record-keys.ts";
import { describeBadPages } from "#common/sqlite/database-files.ts";
import type { PartSums, SumsPosition } from "../engine.ts";
import { hasHistoryTables } from "../history/tables.ts";
import { ChunkIdSet } from "../tables/chunk-id-set.ts";
import { chunkIdOf, decodeChunkList } from "../tables/chunk-list.ts";
import { type KeyedRecordRow, recordCrc } from "../tables/database.ts";
import { isCorruptFile } from "../tables/errors.ts";
import { readableRows, rowsByRowid } from "./readable-rows.ts";
import { FIRST_SUMS, sumsStep } from "./scrub-sums.ts";
import type { ShardWriter } from "./writer.ts";

/** Rows between two turns of the event loop. */
const STEP = 1_000;
/** So many bytes of a chunk's id fit a number. */
const ID_NUMBER_BYTES = 6;

/** Yields one line for each problem. `onChunk` gets each referenced chunk once. */
export async function* verifyShard(writer: ShardWriter, onChunk: (id: Uint8Array) => void): AsyncGenerator<string> {
  const badPages = await badPagesOf(writer);
  if (badPages.length > 0) yield `database: ${writer.faults.describe(describeBadPages(badPages))}`;
  // SQLite would only list the consequences of the bad pages.
  else yield* untilCorrupt(writer, verifyStructure(writer.db));
  if (writer.unapplied !== null) {
    const found = `it is too corrupt to be written, so ${writer.unapplied.count} changes are only in its journal`;
    yield `database: ${writer.faults.describe(found)}`;
  }
  yield* verifyReferences(writer, onChunk);
  if (badPages.length === 0) yield* untilCorrupt(writer, verifySums(writer.db));
}

/** Ends the lines with that of the error, if the database is corrupt. */
function* untilCorrupt({ faults }: ShardWriter, lines: Iterable<string>): Generator<string> {
  try {
    yield* lines;
  } catch (error) {
    const failure = faults.explain(error);
    if (!isCorruptFile(failure)) throw failure;
    yield `database: ${faults.describe(faults.lastFound)}`;
  }
}

async function badPagesOf(writer: ShardWriter): Promise<number[]> {
  const badPages: number[] = [];
  for (let after: number | null = 0; after !== null; await nextTurn()) {
    const { bad, next } = writer.checkPages(after);
    for (const page of bad) badPages.push(page);
    after = next;
  }
  return badPages;
}

function* verifyStructure(db: Database): Generator<string> {
  using integrity = db.prepare<{ integrity_check: string }, []>("PRAGMA integrity_check");
  for (const row of integrity.all()) {
    if (row.integrity_check !== "ok") yield `database: ${row.integrity_check}`;
  }
}

function* verifySums(db: Database): Generator<string> {
  for (let at: SumsPosition | null = FIRST_SUMS; at !== null;) {
    const { wrong, next } = sumsStep(db, at);
    for (const { part, stored, found } of wrong) {
      const sums = `are ${listed(stored)} bytes, their rows give ${listed(found)}`;
      yield `the sums of chunks ${Uint8Array.of(part).toHex()}* ${sums}; the node's next scrub corrects them`;
    }
    at = next;
  }
}

function listed({ charged, counted, retained }: PartSums): string {
  return `${charged}, ${counted} and ${retained}`;
}

/** Checks all records, and compares their chunk references with the counts. */
async function* verifyReferences(writer: ShardWriter, onChunk: (id: Uint8Array) => void): AsyncGenerator<string> {
  const { db, drops, faults, unapplied } = writer;
  using declared = new ChunkIdSet();
  let isWhole = yield* verifyRows(writer, "records", "record", declared);
  if (hasHistoryTables(db)) isWhole = (yield* verifyRows(writer, "history", "snapshot's record", declared)) && isWhole;
  // An unfinished deferred delete has released only a part of its record's references.
  isWhole &&= drops.isEmpty && unapplied === null;
  for (const id of unapplied?.chunks ?? []) declared.add(id);
  for (const id of declared) onChunk(id);
  let hasAllCounts = true;
  for (const row of readableRows({ from: (first) => countsFrom(db, first), numberOf: idNumber, end: 2 ** (8 * ID_NUMBER_BYTES) }, faults)) {
    if (row === null) {
      hasAllCounts = false;
      continue;
    }
    const { id, refs } = row;
    const expected = declared.delete(id);
    // A bad page, or a corrupt rowid or chunk list, hides references from the scan of the records. A copy needs those chunks too.
    if (refs > 0 && expected === 0) onChunk(id);
    if (isWhole && refs !== expected) yield `chunk ${id.toHex()}: counted ${refs} references, records declare ${expected}`;
  }
  if (!hasAllCounts) yield "database: some counts of chunk references cannot be read";
  else if (isWhole) for (const id of declared) yield `chunk ${id.toHex()}: counted 0 references, records declare ${declared.delete(id)}`;
}

function idNumber({ id }: { id: Uint8Array }): number {
  return Buffer.concat([id], ID_NUMBER_BYTES).readUIntBE(0, ID_NUMBER_BYTES);
}

function* countsFrom(db: Database, first: number): Generator<{ id: Uint8Array; refs: number }> {
  const start = Buffer.alloc(ID_NUMBER_BYTES);
  start.writeUIntBE(first, 0, ID_NUMBER_BYTES);
  using counts = db.prepare<{ id: Uint8Array; refs: number }, [Uint8Array]>("SELECT id, refs FROM chunk_refs WHERE id >= ? ORDER BY id");
  yield* counts.iterate(start);
}

/** Checks each record of a table, and adds its chunk references to `declared`. `what` names such a record. @returns whether all were read */
async function* verifyRows(
  { db, faults }: ShardWriter,
  table: string,
  what: string,
  declared: ChunkIdSet,
): AsyncGenerator<string, boolean> {
  let [count, isWhole] = [0, true];
  const rows = rowsByRowid<KeyedRecordRow & { chunks: Uint8Array | null }>(db, table, "key, version, link, crc, chunks, value");
  for (const row of readableRows(rows, faults)) {
    if (++count % STEP === 0) await nextTurn();
    if (row === null) {
      isWhole = false;
      continue;
    }
    if (recordCrc(row.key, row.version, row.link, row.value) !== row.crc) {
      yield `${what} ${row.key.toHex()} (inode ${inodeOfKey(row.key)}): checksum mismatch`;
    }
    let names: Iterable<string> = [];
    try {
      names = decodeChunkList(row.chunks);
    } catch (error) {
      // A corrupt column can have any type.
      discard(error, TypeError);
      yield `${what} ${row.key.toHex()} (inode ${inodeOfKey(row.key)}): checksum mismatch in its chunk list`;
    }
    for (const name of names) declared.add(chunkIdOf(name));
  }
  if (!isWhole) yield `database: some ${what}s cannot be read`;
  return isWhole;
}
