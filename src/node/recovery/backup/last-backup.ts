/**
 * When the last good full backup began, for the metrics and the dashboard. `kiseki backup` records it in DIR/last-backup, or in etcd for a
 * cluster. No request sets it, so no client can hide that backups have stopped.
 */
import { readFileSync } from "node:fs";
import { orFallback } from "#common/discard.ts";
import type { DataDirectory } from "#node/datadir/data-directory.ts";

/** Milliseconds since 1970, or null if there is no valid record. */
export function parseLastBackup(record: string | null): number | null {
  return Date.parse(record ?? "") || null;
}

/** A single node's record. An unreadable one counts as no backup, which raises the alert. */
export function readLastBackup(directory: DataDirectory): string | null {
  return orFallback(null, () => readFileSync(directory.lastBackup, "utf8"));
}
