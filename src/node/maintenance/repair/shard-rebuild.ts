/** Writes a new database from the readable rows of a corrupt shard. Whatever follows from the records is computed again. */
import { Database } from "bun:sqlite";
import { writeFileSync } from "node:fs";
import { CHUNK_ID_BYTES, SESSION_ID_BYTES } from "#common/protocol/limits.ts";
import { inodeKey, inodeOfKey, isAttrKey, isRegionKey, KEY_KIND_DENTRY, regionPrefix } from "#common/protocol/model/record-keys.ts";
import { deadBytesOf } from "#node/metadata/history/retained-bytes.ts";
import { createHistoryTables, storeHold } from "#node/metadata/history/tables.ts";
import { emptyShardFile } from "#node/metadata/tables/database.ts";
import { Losses, listed, Unrepairable } from "./losses.ts";
import type { PageFile } from "./page-file.ts";
import { pendingDeltas, restoreNumbers } from "./shard-numbers.ts";
import { RecordSalvage } from "./shard-records.ts";
import { countReferences } from "./shard-references.ts";
import { findTrees, type Shape, type Tree } from "./trees.ts";

/** The page cache of the new database, whose indexes are filled in no order. */
const CACHE_KIB = 262_144;

const isDropPrefix = (prefix: Uint8Array): boolean => isRegionKey(prefix) && prefix.length < CHUNK_ID_BYTES;

/** A column that is the rowid is stored as null. Older rows lack the columns that later releases have added. */
const SHAPES = {
  records: { hasRowids: true, columns: /^biii[nb]b$/ },
  history: { hasRowids: true, columns: /^[bi]iiii[nb]b$/ },
  counters: { hasRowids: true, columns: /^niiiii$/ },
  sessions: { hasRowids: true, columns: /^nb$/ },
  snapshots: { hasRowids: true, columns: /^ntiii[it][ni]?$/ },
  purges: { hasRowids: true, columns: /^niiii$/ },
  kept_rows: { hasRowids: true, columns: /^ii$/ },
  sqlite_autoindex_sessions_1: { hasRowids: false, columns: /^bi$/, fitsFirst: ({ length }) => length === SESSION_ID_BYTES },
  sqlite_autoindex_records_1: { hasRowids: false, columns: /^bi$/, fitsFirst: ({ length }) => length !== SESSION_ID_BYTES },
  chunk_refs: { hasRowids: false, columns: /^bii([ni]ii?)?$/, fitsFirst: ({ length }) => length === CHUNK_ID_BYTES },
  chunk_sums: { hasRowids: false, columns: /^biiii?$/, fitsFirst: ({ length }) => length === 1 },
  history_by_key: { hasRowids: false, columns: /^[bi]iii$/, fitsFirst: ({ length }) => length !== 1 },
  history_by_death: { hasRowids: false, columns: /^ii$/ },
  loose_chunks: { hasRowids: false, columns: /^ib$/ },
  applied: { hasRowids: false, columns: /^iii$/ },
  drops: { hasRowids: false, columns: /^bii$/, fitsFirst: isDropPrefix },
  drop_seqs: { hasRowids: false, columns: /^bi$/, fitsFirst: isDropPrefix },
  holds: { hasRowids: false, columns: /^it$/ },
  meta: { hasRowids: false, columns: /^t[ib]$/ },
} satisfies Record<string, Shape>;
type Trees = Record<keyof typeof SHAPES, Tree>;

const REQUIRED_TABLES = ["records", "counters", "chunk_refs", "meta"];
const HISTORY_TABLES = ["history", "snapshots", "drop_seqs"];

function numberOf(db: Database, query: string): number {
  return Number(db.query(query).values()[0]?.[0] ?? 0);
}

/** An outdated row could make a new delta pass for a retry, so suspect ones are left out. */
function copyApplied(db: Database, { sessions, applied }: Trees): void {
  using addSession = db.prepare("INSERT OR IGNORE INTO sessions VALUES(?, ?)");
  for (const { rowid, values, isSuspect } of sessions.rows()) if (!isSuspect) addSession.run(rowid, values[1] ?? null);
  using add = db.prepare("INSERT OR IGNORE INTO applied VALUES(?, ?, ?)");
  for (const { values, isSuspect } of applied.rows()) if (!isSuspect) add.run(...values);
}

function copySnapshots(db: Database, { snapshots, holds }: Trees, losses: Losses): void {
  using add = db.prepare("INSERT OR IGNORE INTO snapshots VALUES(?, ?, ?, ?, ?, ?, ?)");
  for (const { rowid, values } of snapshots.rows()) add.run(rowid, ...values.slice(1, 6), values[6] ?? null);
  for (const { values } of holds.rows()) storeHold(db, values[0] as number, values[1] as string, true);
  const names = listed(db.query("SELECT name FROM snapshots ORDER BY id").values().flat() as string[]) || "none";
  if (!snapshots.isWhole) losses.notes.push(`snapshots may be lost, and a deleted one may be back with wrong content; it lists: ${names}`);
  if (!holds.isWhole) losses.notes.push("the holds of snapshots may be lost or outdated; see: kiseki snapshot list");
}

/** Each deferred delete starts over with its current record, whose references are all counted again. */
function copyDrops(db: Database, { drops, drop_seqs }: Trees, hasHistory: boolean, losses: Losses): void {
  for (const { values, isSuspect } of drops.rows()) {
    const [prefix, timeMs] = values as [Uint8Array, number];
    // A finished delete must not hit the records that were written since.
    if (isSuspect && db.query("SELECT 1 FROM records WHERE key = ?").get(inodeKey(inodeOfKey(prefix))) !== null)
      losses.outdated.add(inodeOfKey(prefix));
    else db.run("INSERT OR IGNORE INTO drops VALUES(?, ?, 0)", [prefix, timeMs]);
  }
  if (!hasHistory) return;
  for (const { values } of drop_seqs.rows())
    db.run("INSERT OR IGNORE INTO drop_seqs SELECT prefix, ?2 FROM drops WHERE prefix = ?1", values);
  // The snapshots keep the records of a delete whose time is unknown.
  if (!drop_seqs.isWhole)
    db.run("INSERT OR IGNORE INTO drop_seqs SELECT prefix, (SELECT ifnull(max(seq), 0) + 1 FROM snapshots) FROM drops");
}

/** Yields the directory and the inode of each entry, in the order of the directories. */
function* entriesOf(db: Database): Generator<{ directory: number; link: number }> {
  using entries = db.prepare<{ key: Uint8Array; link: number }, [Uint8Array, Uint8Array]>(
    "SELECT key, link FROM records WHERE key >= ? AND key < ? ORDER BY key",
  );
  for (const { key, link } of entries.iterate(Uint8Array.of(KEY_KIND_DENTRY), Uint8Array.of(KEY_KIND_DENTRY + 1)))
    yield { directory: inodeOfKey(key), link };
}

/** The node cannot tell an empty file from a directory, so the recomputed number of subdirectories is an upper bound. */
function copyCounters(db: Database, { counters }: Trees, losses: Losses): void {
  using add = db.prepare("INSERT OR IGNORE INTO counters VALUES(?, ?, ?, ?, ?, ?)");
  const doubtful = new Map<number, { entries: number; links: number }>();
  for (const { rowid, values, isSuspect } of counters.rows())
    if (add.run(rowid, ...values.slice(1)).changes > 0 && isSuspect) doubtful.set(rowid, { entries: 0, links: 0 });
  if (counters.isWhole) return;
  using isKnown = db.prepare("SELECT 1 FROM counters WHERE ino = ?");
  using hasContent = db.prepare("SELECT 1 FROM records WHERE key > ?1 AND key < ?2 AND substr(key, 1, length(?1)) = ?1");
  for (const { directory, link } of entriesOf(db)) {
    if (!doubtful.has(directory) && isKnown.get(directory) !== null) continue;
    const counts = doubtful.getOrInsert(directory, { entries: 0, links: 0 });
    counts.entries++;
    if (hasContent.get(regionPrefix(link), inodeKey(link + 1)) === null) counts.links++;
  }
  using correct = db.prepare(`INSERT INTO counters VALUES(?1, ?2, ?3, 0, 0, 1) ON CONFLICT DO UPDATE
    SET links = ?2, entries = ?3, bumps = bumps + 1 WHERE entries != ?3 OR links NOT BETWEEN 0 AND ?2`);
  for (const [ino, { links, entries }] of doubtful) correct.run(ino, links, entries);
  losses.notes.push("the times and link counts of directories may be outdated; kiseki fsck --repair corrects the counts");
}

function storeTotals(db: Database, hasHistory: boolean): void {
  const bytesOf = (table: string): number => numberOf(db, `SELECT total(${deadBytesOf(table)}) FROM ${table}`);
  const keys = db.query<{ key: Uint8Array }, []>("SELECT key FROM records").iterate();
  const inodes = Iterator.from(keys).reduce((count, { key }) => count + Number(isAttrKey(key)), 0);
  const bytes = bytesOf("records") + (hasHistory ? bytesOf("history") : 0);
  db.run("INSERT OR REPLACE INTO meta VALUES('inodes', ?), ('bytes', ?)", [inodes, bytes]);
}

/** An append in the journal needs a record to append to. */
function markAppendedLost(db: Database, path: string, records: RecordSalvage): void {
  const written = new Set<string>();
  for (const { key, isAppend } of pendingDeltas(db, path).flatMap(({ delta }) => delta.puts)) {
    if (isAppend && !written.has(key.toHex())) records.markLost({ key, died: 0 });
    written.add(key.toHex());
  }
}

/** Returns the salvage of the live records, and the newest delta that has left a trace. */
function copyRecords(db: Database, trees: Trees, hasHistory: boolean, losses: Losses): { records: RecordSalvage; newestSeq: number } {
  const history = hasHistory ? new RecordSalvage(db, "history", true, losses) : null;
  history?.salvage(trees.history, trees.history_by_key);
  const records = new RecordSalvage(db, "records", hasHistory, losses);
  records.salvage(trees.records, trees.sqlite_autoindex_records_1);
  const snapshotSeq = hasHistory && trees.snapshots.isWhole ? numberOf(db, "SELECT max(seq) FROM snapshots") : 0;
  const appliedSeq = numberOf(db, "SELECT max(abs(seq)) FROM applied");
  return { records, newestSeq: Math.max(records.newestSeq, history?.newestSeq ?? 0, snapshotSeq, appliedSeq) };
}

/** A record vanishes without a trace only if its row and its entry in the index are both gone. */
function noteUnknownLosses(db: Database, trees: Trees, records: RecordSalvage, losses: Losses): void {
  if (!trees.history.isWhole && !trees.history_by_key.isWhole)
    losses.notes.push("snapshots may lack further records, whose keys are unknown");
  if (trees.records.isWhole || trees.sqlite_autoindex_records_1.isWhole) return;
  losses.notes.push("further records may be lost, whose keys are unknown; kiseki fsck finds the files that lack a part or a name");
  for (const { directory, link } of entriesOf(db))
    for (const inode of [directory, link]) if (inode > 0) records.markLost({ key: inodeKey(inode), died: 0 });
}

/** Creates the closed database `successor`. `isSound`: see PageFile.hasSoundStructure. @throws Unrepairable; SQLite and system errors */
export function rebuildShard(file: PageFile, isSound: boolean, isMember: boolean, successor: string): Losses {
  const { trees, named, needsNoSchema } = findTrees(file, SHAPES, isSound);
  const hasHistory = named.has("history") || trees.meta.rows().some(({ values }) => values[0] === "snapshotId");
  if (!needsNoSchema && ![...REQUIRED_TABLES, ...(hasHistory ? HISTORY_TABLES : [])].every((table) => named.has(table)))
    throw new Unrepairable(file.pages === 0 ? "the file is empty" : "its schema is lost");
  const losses = new Losses();
  writeFileSync(successor, emptyShardFile({}), { mode: 0o600 });
  const db = new Database(successor);
  try {
    db.run(`PRAGMA locking_mode=EXCLUSIVE; PRAGMA journal_mode=OFF; PRAGMA synchronous=OFF; PRAGMA cache_size=-${CACHE_KIB}`);
    db.run("BEGIN");
    if (hasHistory) {
      createHistoryTables(db);
      db.run("UPDATE kept_rows SET uncounted = ?", [Number.MAX_SAFE_INTEGER]);
      copySnapshots(db, trees, losses);
      // One purge of the whole history stands in for those that were running.
      db.run("INSERT INTO purges VALUES(0, ?, 0, 0, 0)", [Number.MAX_SAFE_INTEGER]);
    }
    copyApplied(db, trees);
    const { records, newestSeq } = copyRecords(db, trees, hasHistory, losses);
    db.run("DELETE FROM applied WHERE s NOT IN (SELECT s FROM sessions)");
    restoreNumbers(db, trees.meta, file.path, newestSeq, isMember);
    // Only a record that fails its checksum can be newer.
    db.run("UPDATE records SET version = ?1 WHERE version > ?1", [numberOf(db, "SELECT value FROM meta WHERE name = 'lastSeq'")]);
    if (!isMember) markAppendedLost(db, file.path, records);
    if (!isSound) noteUnknownLosses(db, trees, records, losses);
    copyDrops(db, trees, hasHistory, losses);
    records.forgetUnreachable();
    copyCounters(db, trees, losses);
    const isHalfReleased = [trees.drops, trees.purges].some((tree) => tree.rows().some(({ values }) => values.at(-1) !== 0));
    countReferences(db, trees.chunk_refs, isHalfReleased, hasHistory, losses);
    storeTotals(db, hasHistory);
    db.run("COMMIT");
    db.run("PRAGMA journal_mode=WAL");
  } finally {
    db.close(true);
  }
  return losses;
}
