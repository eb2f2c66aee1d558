/** `kiseki serve --repair`: checks the databases of a stopped node, and accepts what is left of them. */
import { existsSync } from "node:fs";
import { keepingOwner } from "#common/process/hand-over.ts";
import { badPagesOf } from "#common/sqlite/database-files.ts";
import { removeSums } from "#common/sqlite/page-sums.ts";
import { DataDirectory } from "#node/datadir/data-directory.ts";
import { NodeDatabase } from "#node/datadir/node-database.ts";
import { hasWal } from "#node/metadata/checkpoint/wal.ts";
import { shardFiles } from "#node/metadata/sqlite/engine.ts";
import { corruptionOfCopy } from "#node/metadata/sqlite/scrub.ts";

/** @throws Error if this is not a data directory, or a node is running in it */
export async function repairDataDirectory(dataDir: string, say: (line: string) => void): Promise<void> {
  const directory = new DataDirectory(dataDir);
  if (!existsSync(directory.database)) throw new Error(`${dataDir}: not a storage node's data directory`);
  using _owner = keepingOwner(directory.path);
  using held = new DisposableStack();
  held.adopt(new NodeDatabase(directory.database), (database) => database.close());
  for (const path of shardFiles(directory)) {
    if (!hasWal(path) && (await badPagesOf(path)).length === 0) continue;
    removeSums(path);
    if (!hasWal(path)) say(`${path}: ${(await corruptionOfCopy(path)) ?? "its checksums were renewed"}`);
  }
}
