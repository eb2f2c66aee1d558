/**
 * The last source of space for a start on a full disk that has no reserve, as an earlier release leaves it: journal files whose entries are
 * all in their database.
 */
import { statSync } from "node:fs";
import { discard } from "#common/discard.ts";
import { syncPath } from "#common/process/replace-file.ts";
import { hasWal, markUnfinished } from "../checkpoint/wal.ts";
import { Journal, journalPaths } from "../journal/journal.ts";
import { ShardLock } from "../sqlite/shard-lock.ts";
import { closeDatabase, openShardDatabase, prepareStatements } from "../tables/database.ts";
import { journalFraming } from "../tables/journal-key.ts";
import { journalMark } from "../tables/journal-mark.ts";

/** The most shards that are handled. Their journals have at least 8 MiB, and each takes three descriptors. */
const SHARDS_MAX = 32;

const hasJournal = (file: string): boolean =>
  journalPaths(`${file}-journal`).some((path) => (statSync(path, { throwIfNoEntry: false })?.size ?? 0) > 0);

/** `files` are databases that are not open. @throws system errors */
export function emptySpentJournals(files: readonly string[]): void {
  using held = new DisposableStack();
  // All are closed first, because closing a database checkpoints it, which could take the freed space.
  const shards = files
    .filter(hasJournal)
    .slice(0, SHARDS_MAX)
    .flatMap((file) => {
      try {
        held.adopt(new ShardLock(file), (lock) => lock.release());
        const { seq, journal } = inspect(file);
        held.defer(() => journal.close());
        // entriesAfter throws for a journal that has lost entries, whose evidence must stay.
        if (journal.entriesAfter(seq).length > 0) markUnfinished(file);
        return [{ seq, journal }];
      } catch (error) {
        // The shard is reported when the node opens it. A corrupt column can have any type.
        discard(error, TypeError, RangeError);
        return [];
      }
    });
  for (const { seq, journal } of shards) journal.emptySpent(seq);
}

/** The returned `seq` is the last delta that is durable in the database. */
function inspect(file: string): { seq: number; journal: Journal } {
  if (hasWal(file)) syncPath(`${file}-wal`);
  using db = openShardDatabase(file);
  const sql = prepareStatements(db);
  try {
    return { seq: sql.getMeta.get("lastSeq")?.value ?? 0, journal: new Journal(`${file}-journal`, journalMark(sql), journalFraming(sql)) };
  } finally {
    closeDatabase(db, Object.values(sql));
  }
}
