/**
 * Creates an empty shard asynchronously: its directory, database, sums, WAL and journal files. If SQLite and the journal created these at open,
 * their syncs would block the event loop several times.
 */

import { existsSync, statSync } from "node:fs";
import { mkdir, writeFile } from "node:fs/promises";
import { dirname } from "node:path";
import { replaceFile, syncPathInBackground } from "#common/process/replace-file.ts";
import { sumsOf, sumsPath } from "#common/sqlite/page-sums.ts";
import { journalPaths } from "../journal/journal.ts";
import { emptyShardFile } from "../tables/database.ts";
import { MARK_NAME, markNumber } from "../tables/journal-mark.ts";

/** Creates a directory and its parents, durably. @throws system errors */
export async function makeDirectory(path: string): Promise<void> {
  if (existsSync(path)) return;
  await makeDirectory(dirname(path));
  await mkdir(path, { mode: 0o700 }).catch((error: unknown) => {
    // A concurrent call may have created it.
    if (!existsSync(path)) throw error;
  });
  await syncPathInBackground(dirname(path));
}

function logsOf(file: string): string[] {
  return [`${file}-wal`, ...journalPaths(`${file}-journal`)];
}

/** Whether the database exists, or has been in use and is lost. An interrupted makeShard leaves only empty logs. */
export function wasCreated(file: string): boolean {
  return existsSync(file) || logsOf(file).some((path) => existsSync(path) && statSync(path).size > 0);
}

/** Creates the database `file` with the journal mark `mark`, durably. @throws system errors */
export async function makeShard(file: string, mark: Uint8Array): Promise<void> {
  await makeDirectory(dirname(file));
  for (const path of logsOf(file)) await writeFile(path, "", { mode: 0o600 });
  const content = emptyShardFile({ [MARK_NAME]: markNumber(mark) });
  await writeFile(sumsPath(file), sumsOf(content), { mode: 0o600 });
  await replaceFile(file, content);
}
