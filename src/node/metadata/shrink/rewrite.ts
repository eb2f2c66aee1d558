/** Rewrites the databases from before release 0.6.0, so that they can shrink (shrinker.ts). It blocks, so it runs before a node serves. */
import { chmodSync, renameSync, rmSync } from "node:fs";
import { dirname } from "node:path";
import type { Logger } from "#common/log.ts";
import { syncPath } from "#common/process/replace-file.ts";
import { hasWal, markUnfinished } from "../checkpoint/wal.ts";
import { canShrink, ENABLE_SHRINKING, openShardDatabase } from "../tables/database.ts";

/** The new database, until it is complete. A node that is killed meanwhile leaves it behind. */
export function rewrittenPath(file: string): string {
  return `${file}.rewritten`;
}

/** None of the databases may be open. One that fails stays as it is. */
export function rewriteShards(files: Iterable<string>, logger: Logger): void {
  for (const path of files) {
    try {
      if (rewrite(path)) logger.info({ path }, "database rewritten");
    } catch (err) {
      logger.error({ path, err }, "a database was not rewritten, and stays in use; the disk needs free space for a copy of its data");
    }
  }
}

/** False if it can shrink already. */
function rewrite(file: string): boolean {
  const copy = rewrittenPath(file);
  using after = new DisposableStack();
  // The journal of a killed node applies to the copy as well.
  if (hasWal(file)) after.defer(() => markUnfinished(file));
  after.defer(() => rmSync(copy, { force: true }));
  {
    using db = openShardDatabase(file);
    if (canShrink(db)) return false;
    // The old file's WAL must never meet the new file.
    db.run("PRAGMA wal_checkpoint(TRUNCATE)");
    rmSync(copy, { force: true });
    db.run("PRAGMA cache_spill=ON");
    db.run(ENABLE_SHRINKING);
    db.run("VACUUM INTO ?", [copy]);
  }
  // This puts it into WAL mode, which needs free space.
  openShardDatabase(copy).close();
  chmodSync(copy, 0o600);
  for (const path of [copy, dirname(file)]) syncPath(path);
  renameSync(copy, file);
  syncPath(dirname(file));
  return true;
}
