/**
 * The tables that a shard gets with its first snapshot.
 *
 *   snapshots   each names a sequence number
 *   history     replaced rows. A row is visible to the snapshots with version <= seq < died. A directory's counters have its inode number
 *               as their key: SQLite sorts integers before all blobs, so no range of record keys includes them
 *   drop_seqs   the delta of each deferred delete (tables/drops.ts) that began while a snapshot existed
 *   purges      for each deleted snapshot, the part of the history that is still to be examined
 *   holds       the tags that keep a snapshot from being deleted. The first hold adds this table
 */
import type { Database, Statement } from "bun:sqlite";
import type { StoredSnapshot } from "../engine.ts";
import type { KeyedRecordRow, RecordRow } from "../tables/database.ts";
import { type SnapshotRow, withOrigins } from "./creators.ts";
import { addRetainedCounts, deadBytesOf, hasRetainedCounts, prepareRetainedStatements, type RetainedStatements } from "./retained-bytes.ts";

const SCHEMA = `
CREATE TABLE snapshots(id INTEGER PRIMARY KEY, name TEXT NOT NULL, seq INTEGER NOT NULL, createdMs INTEGER NOT NULL, inodes INTEGER NOT NULL,
  token INTEGER NOT NULL);
CREATE TABLE history(key BLOB NOT NULL, died INTEGER NOT NULL, version INTEGER NOT NULL, link INTEGER NOT NULL, crc INTEGER NOT NULL,
  chunks BLOB, value BLOB NOT NULL);
CREATE INDEX history_by_key ON history(key, died, version);
CREATE INDEX history_by_death ON history(died);
CREATE TABLE drop_seqs(prefix BLOB PRIMARY KEY, seq INTEGER NOT NULL) WITHOUT ROWID;
CREATE TABLE purges(seq INTEGER PRIMARY KEY, until INTEGER NOT NULL, died INTEGER NOT NULL, row INTEGER NOT NULL, done INTEGER NOT NULL);
`;
const HOLDS_SCHEMA = "CREATE TABLE IF NOT EXISTS holds(id INTEGER NOT NULL, tag TEXT NOT NULL, PRIMARY KEY(id, tag)) WITHOUT ROWID";

const DEAD_BYTES = deadBytesOf("history");

/** A purge examines the rows from (died, row) on, in the order of history_by_death, up to those that died at `until`. */
export interface PurgeRow {
  /** The delta that deleted the snapshot. */
  seq: number;
  until: number;
  died: number;
  row: number;
  /** References of the current row that are already decremented. */
  done: number;
}

export interface DeadRow {
  row: number;
  version: number;
  died: number;
}

type Blob = Uint8Array;

export interface HistoryStatements extends RetainedStatements {
  addSnapshot: Statement<unknown, [number, string, number, number, number, number | string, number | null]>;
  removeSnapshot: Statement<unknown, [number]>;
  keepRecord: Statement<unknown, [number, Blob]>;
  keepCounters: Statement<unknown, [number, number, number, Blob]>;
  lastDeath: Statement<{ died: number | null }, [number]>;
  firstAfter: Statement<RecordRow, [Blob | number, number]>;
  rangeAt: Statement<KeyedRecordRow, [Blob, Blob, number, number]>;
  nthLiveKey: Statement<{ key: Blob }, [Blob, Blob, number]>;
  nthDeadKey: Statement<{ key: Blob }, [Blob, Blob, number]>;
  dropSeq: Statement<{ seq: number }, [Blob]>;
  addDropSeq: Statement<unknown, [Blob, number]>;
  removeDropSeq: Statement<unknown, [Blob]>;
  firstPurge: Statement<PurgeRow, []>;
  setPurge: Statement<unknown, [number, number, number, number, number]>;
  removePurge: Statement<unknown, [number]>;
  deadRows: Statement<DeadRow, [number, number, number, number]>;
  deadChunks: Statement<{ chunks: Blob | null; bytes: number }, [number]>;
  nextDead: Statement<{ row: number; chunks: Blob | null; bytes: number }, [number]>;
  removeDead: Statement<unknown, [number]>;
}

function hasTable(db: Database, name: string): boolean {
  using table = db.prepare("SELECT 1 FROM sqlite_master WHERE name = ?");
  return table.get(name) !== null;
}

export function hasHistoryTables(db: Database): boolean {
  return hasTable(db, "history");
}

/** Call it in a transaction. */
export function createHistoryTables(db: Database): void {
  db.run(SCHEMA);
  addHistorySizes(db);
}

/** A release before 0.5.0 has created the tables. */
export function lacksHistorySizes(db: Database): boolean {
  return hasHistoryTables(db) && !hasRetainedCounts(db);
}

/** Call it in a transaction. Earlier releases still open the shard, and give their snapshots no size. */
export function addHistorySizes(db: Database): void {
  db.run("ALTER TABLE snapshots ADD COLUMN bytes INTEGER");
  addRetainedCounts(db);
}

/** Reads the snapshots, oldest first. */
export function readSnapshots(db: Database): StoredSnapshot[] {
  using snapshots = db.prepare<SnapshotRow, []>("SELECT id, name, seq, createdMs, inodes, token, bytes FROM snapshots ORDER BY id");
  using holds = hasTable(db, "holds") ? db.prepare<{ id: number; tag: string }, []>("SELECT id, tag FROM holds ORDER BY id, tag") : null;
  const byId = Map.groupBy(holds?.all() ?? [], ({ id }) => id);
  return withOrigins(snapshots.all()).map((snapshot) => ({ ...snapshot, holds: byId.get(snapshot.id)?.map(({ tag }) => tag) ?? [] }));
}

/** Call it in a transaction. */
export function storeHold(db: Database, id: number, tag: string, isHeld: boolean): void {
  db.run(HOLDS_SCHEMA);
  db.run(isHeld ? "INSERT OR IGNORE INTO holds VALUES(?, ?)" : "DELETE FROM holds WHERE id = ? AND tag = ?", [id, tag]);
}

export function prepareHistoryStatements(db: Database): HistoryStatements {
  return {
    ...prepareRetainedStatements(db),
    addSnapshot: db.prepare("INSERT INTO snapshots(id, name, seq, createdMs, inodes, token, bytes) VALUES(?, ?, ?, ?, ?, ?, ?)"),
    removeSnapshot: db.prepare("DELETE FROM snapshots WHERE id = ?"),
    keepRecord: db.prepare(`INSERT INTO history(key, died, version, link, crc, chunks, value)
      SELECT key, ?, version, link, crc, chunks, value FROM records WHERE key = ?`),
    keepCounters: db.prepare("INSERT INTO history(key, died, version, link, crc, value) VALUES(?, ?, ?, 0, 0, ?)"),
    lastDeath: db.prepare("SELECT max(died) AS died FROM history INDEXED BY history_by_key WHERE key = ?"),
    firstAfter: db.prepare(
      "SELECT version, link, crc, value FROM history INDEXED BY history_by_key WHERE key = ? AND died > ? ORDER BY died LIMIT 1",
    ),
    rangeAt: db.prepare(`SELECT key, version, link, crc, value FROM records WHERE key >= ?1 AND key < ?2 AND version <= ?3
      UNION ALL SELECT key, version, link, crc, value FROM history INDEXED BY history_by_key
        WHERE key >= ?1 AND key < ?2 AND version <= ?3 AND died > ?3
      ORDER BY key LIMIT ?4`),
    nthLiveKey: db.prepare("SELECT key FROM records WHERE key >= ? AND key < ? ORDER BY key LIMIT 1 OFFSET ?"),
    nthDeadKey: db.prepare("SELECT key FROM history WHERE key >= ? AND key < ? ORDER BY key LIMIT 1 OFFSET ?"),
    dropSeq: db.prepare("SELECT seq FROM drop_seqs WHERE prefix = ?"),
    addDropSeq: db.prepare("INSERT INTO drop_seqs(prefix, seq) VALUES(?, ?)"),
    removeDropSeq: db.prepare("DELETE FROM drop_seqs WHERE prefix = ?"),
    firstPurge: db.prepare("SELECT seq, until, died, row, done FROM purges ORDER BY seq LIMIT 1"),
    setPurge: db.prepare("INSERT OR REPLACE INTO purges(seq, until, died, row, done) VALUES(?, ?, ?, ?, ?)"),
    removePurge: db.prepare("DELETE FROM purges WHERE seq = ?"),
    // Two searches, because a comparison of (died, rowid) as a pair would scan all rows that one delta replaced.
    deadRows: db.prepare(`SELECT rowid AS row, version, died FROM history WHERE died = ?1 AND rowid >= ?2
      UNION ALL SELECT rowid, version, died FROM history WHERE died > ?1 AND died <= ?3
      ORDER BY died, row LIMIT ?4`),
    deadChunks: db.prepare(`SELECT chunks, ${DEAD_BYTES} AS bytes FROM history WHERE rowid = ?`),
    nextDead: db.prepare(`SELECT rowid AS row, chunks, ${DEAD_BYTES} AS bytes FROM history WHERE rowid > ? ORDER BY rowid LIMIT 1`),
    removeDead: db.prepare("DELETE FROM history WHERE rowid = ?"),
  };
}
