/** Restores the numbers in a shard's table `meta`. If their page is bad, the rows and the journal tell them. */
import type { Database } from "bun:sqlite";
import { existsSync, readFileSync } from "node:fs";
import { INO_MAX } from "#common/protocol/limits.ts";
import { inodeOfKey, KEY_KIND_DENTRY } from "#common/protocol/model/record-keys.ts";
import { Journal, journalPaths } from "#node/metadata/journal/journal.ts";
import { consecutiveEntries, type JournalEntry, MARK_BYTES } from "#node/metadata/journal/journal-entry.ts";
import { findFrames, firstKey } from "#node/metadata/journal/journal-frame.ts";
import { META_QUERY, type Statements } from "#node/metadata/tables/database.ts";
import { isCorruption } from "#node/metadata/tables/errors.ts";
import { journalFraming, storeJournalKey } from "#node/metadata/tables/journal-key.ts";
import { MARK_NAME, markNumber, newMark } from "#node/metadata/tables/journal-mark.ts";
import { Unrepairable } from "./losses.ts";
import type { Tree } from "./trees.ts";

/** A lost reservation may have covered this many further numbers. A restore skips as many. */
const SKIPPED_INOS = 2 ** 32;
const SKIPPED_SEQS = 2 ** 44;

/** What a journal's files tell without the database. */
interface JournalFacts {
  key?: number;
  mark?: Uint8Array;
  /** The predecessor of each delta. */
  readonly previous: Map<number, number>;
}

function readJournal(shard: string): JournalFacts {
  const facts: JournalFacts = { previous: new Map() };
  for (const path of journalPaths(`${shard}-journal`).filter((file) => existsSync(file))) {
    const content = readFileSync(path);
    const key = firstKey(content);
    for (const frame of key === null ? [] : findFrames(content, key)) {
      facts.key = key as number;
      facts.mark = frame.subarray(0, MARK_BYTES);
      for (const { seq, previousSeq } of consecutiveEntries(frame, facts.mark)) facts.previous.set(seq, previousSeq);
    }
  }
  return facts;
}

/**
 * The delta from which the journal is replayed, if the database has all up to `applied`. A later delta that it has too has left no trace,
 * as a deletion does. Repeating that can only make a directory's counts wrong.
 */
function replayStart({ previous }: JournalFacts, applied: number): number {
  let seq = previous.keys().reduce((a, b) => Math.max(a, b), applied);
  while (seq > applied && previous.has(seq)) seq = previous.get(seq) as number;
  return seq;
}

function highestInode(db: Database): number {
  using last = db.prepare<{ key: Uint8Array }, [Uint8Array]>("SELECT key FROM records WHERE key < ? ORDER BY key DESC LIMIT 1");
  return inodeOfKey(last.get(Uint8Array.of(KEY_KIND_DENTRY))?.key ?? new Uint8Array());
}

/**
 * Fills `meta` of the new database of the shard at `path`. `newestSeq` is the newest delta that has left a trace in the other tables.
 * A cluster's shared log keeps the numbers itself, so a member skips none. @throws SQLite and system errors
 */
export function restoreNumbers(db: Database, old: Tree, path: string, newestSeq: number, isMember: boolean): void {
  const sql: Pick<Statements, "getMeta" | "setMeta"> = {
    getMeta: db.prepare(META_QUERY),
    setMeta: db.prepare("INSERT OR REPLACE INTO meta(name, value) VALUES(?, ?)"),
  };
  const stored = (name: string): number => sql.getMeta.get(name)?.value ?? 0;
  // The template has the mark of the last shard that this process has created.
  db.run("DELETE FROM meta WHERE name = ?", [MARK_NAME]);
  for (const { values } of old.rows()) if (typeof values[1] === "number") sql.setMeta.run(values[0] as string, values[1]);
  if (old.isWhole && stored("lastSeq") >= newestSeq) return;
  // A number beyond the limit is corrupt.
  const inosUsed = [stored("inoReserved"), highestInode(db) + 1].reduce((max, ino) => (ino > max && ino <= INO_MAX ? ino : max), 0);
  if (isMember) {
    sql.setMeta.run("lastSeq", Math.max(stored("lastSeq"), newestSeq));
    sql.setMeta.run("inoReserved", inosUsed);
    return;
  }
  const journal = readJournal(path);
  const last = stored("lastSeq");
  const isLastPlausible = journal.previous.size === 0 || journal.previous.entries().some((pair) => pair.includes(last));
  const lastSeq = replayStart(journal, Math.max(newestSeq, isLastPlausible ? last : 0));
  sql.setMeta.run("lastSeq", lastSeq);
  sql.setMeta.run("seqReserved", Math.max(stored("seqReserved"), lastSeq) + SKIPPED_SEQS);
  sql.setMeta.run("inoReserved", inosUsed + SKIPPED_INOS);
  if (journal.mark !== undefined) sql.setMeta.run(MARK_NAME, markNumber(journal.mark));
  if (journal.key !== undefined) storeJournalKey(sql, journal.key);
}

/**
 * The acknowledged deltas that the database of the shard at `path` lacks. With `onLoss`, a journal that has lost only its end is accepted.
 * @throws Unrepairable; SQLite and system errors
 */
export function pendingDeltas(db: Database, path: string, onLoss?: (line: string) => void): JournalEntry[] {
  using getMeta: Statements["getMeta"] = db.prepare(META_QUERY);
  const mark = getMeta.get(MARK_NAME)?.value;
  if (mark === undefined || !journalPaths(`${path}-journal`).some((file) => existsSync(file))) return [];
  const journal = new Journal(`${path}-journal`, newMark(mark), journalFraming({ getMeta }));
  const lastSeq = getMeta.get("lastSeq")?.value ?? 0;
  try {
    return journal.entriesAfter(lastSeq);
  } catch (error) {
    if (!isCorruption(error)) throw error;
    if (onLoss === undefined || !journal.eraseReceipts(lastSeq)) throw new Unrepairable(error.message);
    onLoss(`the newest changes are lost: ${error.message}`);
    return journal.entriesAfter(lastSeq);
  } finally {
    journal.close();
  }
}
