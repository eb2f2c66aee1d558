/**
 * A consistent snapshot of a running node's metadata in DIR/snapshot, for a backup. Shards are hard links to files that stay frozen until
 * they are copied (see ShardCopies.freeze). The other files are small, and copied at once.
 */
import { cpSync, existsSync, mkdirSync, rmSync } from "node:fs";
import { basename, join } from "node:path";
import type { FrozenShards, SqliteEngine } from "#node/metadata/sqlite/engine.ts";
import { DataDirectory } from "./data-directory.ts";
import type { NodeDatabase } from "./node-database.ts";
import { overwriteFile } from "./overwrite-file.ts";

export interface SnapshotSource {
  readonly directory: DataDirectory;
  readonly engine: SqliteEngine;
  readonly database: NodeDatabase;
}

export function removeSnapshot(directory: DataDirectory): void {
  removeCopy(directory.snapshot);
}

/** Deletes a copy of the metadata. Its wrapped keys are overwritten, so that they cannot outlive a shred. */
export function removeCopy(copy: string): void {
  const { database } = new DataDirectory(copy);
  if (existsSync(database)) overwriteFile(database);
  rmSync(copy, { recursive: true, force: true });
}

/** @throws NodeError, and the system's errors */
export async function takeSnapshot({ directory, engine, database }: SnapshotSource): Promise<FrozenShards> {
  removeSnapshot(directory);
  mkdirSync(directory.snapshot, { mode: 0o700 });
  const shards = await engine.freeze(join(directory.snapshot, basename(directory.tenants)));
  try {
    // After the shards: a key exists before anything is encrypted under it.
    database.copyTo(join(directory.snapshot, basename(directory.database)));
    for (const path of [directory.pki, directory.policy, directory.limits, directory.quotaScopes]) {
      if (existsSync(path)) cpSync(path, join(directory.snapshot, basename(path)), { recursive: true });
    }
    return shards;
  } catch (error) {
    shards.thaw();
    throw error;
  }
}
