/** Builds a database's successor beside it, and puts it in its place. */
import { existsSync, renameSync, rmSync } from "node:fs";
import { dirname } from "node:path";
import { syncPath } from "#common/process/replace-file.ts";
import { badPagesOf, removeDatabase } from "#common/sqlite/database-files.ts";
import { sumsPath } from "#common/sqlite/page-sums.ts";
import { overwriteFile } from "#node/datadir/overwrite-file.ts";

function successorOf(path: string): string {
  return `${path}.repaired`;
}

/** Finishes a replacement that was killed between its two renames, or deletes an unfinished successor. @throws system errors */
export function settleReplacement(path: string, hasKeys: boolean): void {
  const successor = successorOf(path);
  if (existsSync(successor)) {
    if (hasKeys) overwriteFile(successor);
    rmSync(`${successor}-wal`, { force: true });
    removeDatabase(successor);
  } else if (existsSync(sumsPath(successor))) {
    renameSync(sumsPath(successor), sumsPath(path));
    syncPath(dirname(path));
  }
}

/**
 * `build` creates the closed database at the path that it gets. `path` must have no commits in a WAL.
 *
 * Unlike renameDatabase, this keeps the old sums until the file is replaced. Otherwise a kill would leave the bad pages unchecked.
 * @throws system errors, and those of `build`
 */
export async function replaceDatabase<T>(path: string, hasKeys: boolean, build: (successor: string) => T): Promise<T> {
  const successor = successorOf(path);
  using settling = new DisposableStack();
  settling.defer(() => settleReplacement(path, hasKeys));
  const result = build(successor);
  await badPagesOf(successor);
  for (const each of [successor, sumsPath(successor), dirname(path)]) syncPath(each);
  renameSync(successor, path);
  syncPath(dirname(path));
  return result;
}
