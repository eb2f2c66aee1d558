/** Rejects a backup and a data directory that contain each other. They would be lost together, and each deletes unknown files. */
import { existsSync, realpathSync, statSync } from "node:fs";
import { basename, dirname, join } from "node:path";
import { CommandError, ExitStatus } from "#common/process/failure.ts";
import { CORRUPT_CHUNKS } from "#node/recovery/backup/suspect-chunks.ts";

/** The subdirectories in which a backup creates and deletes files. */
const BACKUP_SUBDIRECTORIES = ["points", "chunks", "tmp", "work", CORRUPT_CHUNKS];

/** Resolves the symbolic links in an absolute path whose last components may not exist yet. */
function canonical(path: string): string {
  return existsSync(path) ? realpathSync(path) : join(canonical(dirname(path)), basename(path));
}

/** Whether `path` is `directory` or lies below it. Compares inodes, so a bind mount of `directory` counts too. */
export function isInside(path: string, directory: string): boolean {
  const outer = statSync(directory, { bigint: true, throwIfNoEntry: false });
  if (outer === undefined) return false;
  for (let at = canonical(path); ; at = dirname(at)) {
    const stats = statSync(at, { bigint: true, throwIfNoEntry: false });
    if (stats?.dev === outer.dev && stats.ino === outer.ino) return true;
    if (at === dirname(at)) return false;
  }
}

/** `what` names `live`, a directory of the node. Paths are absolute. @throws CommandError */
export function requireSeparateBackup(to: string, live: string, what: string): void {
  if (isInside(to, live))
    throw new CommandError(
      ExitStatus.usage,
      `--to ${to}: inside the ${what} ${live}; give a directory outside it, preferably on another disk`,
    );
  const owned = BACKUP_SUBDIRECTORIES.map((name) => join(to, name)).find((path) => isInside(live, path));
  if (owned !== undefined)
    throw new CommandError(
      ExitStatus.usage,
      `--to ${to}: backups delete files in ${owned}, which holds the ${what}; give another directory`,
    );
}

/** Paths are absolute. @throws CommandError */
export function requireSeparateRestore(from: string, dataDir: string): void {
  if (isInside(dataDir, from))
    throw new CommandError(ExitStatus.usage, `--data-dir ${dataDir}: inside the backup directory ${from}; give a directory outside it`);
}
