/** Checks the copies of databases in a full backup's work directory, and leaves only the files that a restore needs. */
import { Database, SQLiteError } from "bun:sqlite";
import { existsSync, rmSync } from "node:fs";
import { messageOf } from "#common/message-of.ts";
import { requireIntactPages, withPageSums } from "#common/sqlite/checked-database.ts";
import { badPagesOf, describeBadPages } from "#common/sqlite/database-files.ts";
import { removeSums } from "#common/sqlite/page-sums.ts";
import { journalPaths } from "#node/metadata/journal/journal.ts";
import { SqliteShard } from "#node/metadata/sqlite/shard.ts";
import { isCorruption, toNodeError } from "#node/metadata/tables/errors.ts";

/** A line of Shard.verify begins with this if it is about pages or their structure, and not about single records. */
const OF_DATABASE = "database: ";

/** Verifies a copy of a shard. A database that cannot be read is one more problem. @throws NodeError; system errors */
export async function* problemsOfCopy(path: string, onChunk: (id: Uint8Array) => void): AsyncGenerator<string> {
  let shard: SqliteShard | null = null;
  try {
    shard = SqliteShard.openForReading(path);
    for await (const line of shard.verify(onChunk)) yield withoutPath(line, path);
  } catch (error) {
    const failure = toNodeError(error);
    if (failure.code !== "damaged" && !isMalformed(failure.cause)) throw failure;
    yield OF_DATABASE + withoutPath(failure.message, path);
  } finally {
    await shard?.close();
  }
}

/** Whether a copy of a shard is known to have no records. @throws NodeError; system errors */
export async function isEmptyCopy(path: string): Promise<boolean> {
  let shard: SqliteShard | null = null;
  try {
    shard = SqliteShard.openForReading(path);
    return shard.summary().totals.usage.bytes === 0;
  } catch (error) {
    const failure = toNodeError(error);
    if (isCorruption(failure)) return false;
    throw failure;
  } finally {
    await shard?.close();
  }
}

/** A shard's error may name its file and then a remedy, but neither applies to a temporary copy. */
function withoutPath(line: string, path: string): string {
  return line.includes(`${path}: `) ? line.replace(`${path}: `, "").replace(/; .*/, "") : line;
}

/** Without a sum, a bad page can also show as a missing column, a broken constraint, or a value of the wrong type. */
function isMalformed(error: unknown): boolean {
  return (
    error instanceof TypeError || (error instanceof SQLiteError && /^$|^SQLITE_(ERROR|CONSTRAINT|MISMATCH|TOOBIG)/.test(error.code ?? ""))
  );
}

/** "records": only single records are corrupt, and all chunks were found. */
type CopyState = "intact" | "records" | "unreadable";

/**
 * Verifies a shard, and reduces it to one file. An unreadable one keeps its journal and WAL, whose deltas it may lack. It also keeps its
 * sums if it has bad pages, so that a restore does not take it for intact. @throws Error, one line; NodeError "no_space"
 */
export async function checkShardCopy(
  path: string,
  onChunk: (id: Uint8Array) => void,
  onProblem: (line: string) => void,
): Promise<CopyState> {
  let state: CopyState = "intact";
  const ofDatabase = new Set<string>();
  const report = (line: string): void => {
    if (ofDatabase.has(line)) return;
    if (line.startsWith(OF_DATABASE)) ofDatabase.add(line);
    state = "records";
    onProblem(line);
  };
  try {
    for await (const line of problemsOfCopy(path, onChunk)) report(line);
  } catch (error) {
    if (toNodeError(error).code === "no_space") throw error;
    // Whatever is wrong with this file, the other namespaces need their backup.
    report(OF_DATABASE + withoutPath(messageOf(error), path));
  }
  if (ofDatabase.size === 0 && existsSync(`${path}-wal`)) throw new Error(`${path}: could not be written`);
  const badPages = await badPagesOf(path);
  if (badPages.length > 0) report(OF_DATABASE + describeBadPages(badPages));
  else removeSums(path);
  if (ofDatabase.size > 0) return "unreadable";
  for (const journal of journalPaths(`${path}-journal`)) rmSync(journal, { force: true });
  return state;
}

/** Returns the problem of a copy of grants.db, or null if it is intact or absent. Only a corrupt one keeps its sums. @throws NodeError */
export function checkGrantsCopy(path: string): string | null {
  try {
    if (existsSync(path)) {
      using db = withPageSums(new Database(path, { readwrite: true, create: false }), path, "rollback");
      requireIntactPages(db);
    }
    removeSums(path);
    return null;
  } catch (error) {
    const failure = toNodeError(error);
    if (!isCorruption(failure)) throw failure;
    return failure.message;
  }
}
