/** Makes the shards of data format 1 usable by the current engine. Their records stay as they are: only a client can convert them. */

import { messageOf } from "#common/message-of.ts";
import type { NodeDatabase } from "#node/datadir/node-database.ts";
import type { SqliteEngine } from "#node/metadata/sqlite/engine.ts";
import { SqliteShard } from "#node/metadata/sqlite/shard.ts";
import { openShardDatabase } from "#node/metadata/tables/database.ts";

/** Format 1 had the same schema version, without these additions. */
const ADDITIONS = `
CREATE TABLE drops(prefix BLOB PRIMARY KEY, timeMs INTEGER NOT NULL, done INTEGER NOT NULL) WITHOUT ROWID;
CREATE INDEX loose_chunks ON chunk_refs(since) WHERE refs = 0;
INSERT OR REPLACE INTO meta(name, value) SELECT 'bytes', coalesce(sum(length(value)), 0) FROM records;
`;

/** Runs at every start, before the engine opens a shard, so a crash at any point is harmless. @throws Error, one line */
export async function upgradeShards(engine: SqliteEngine, database: NodeDatabase): Promise<void> {
  for (const tenant of database.unmigratedTenants) {
    for (const namespace of engine.list(tenant)) await upgradeShard(engine.fileOf(tenant, namespace));
    // A tenant without keys was never mounted, and has no records.
    if (database.keys(tenant).length === 0) database.recordMigrated(tenant);
  }
}

async function upgradeShard(path: string): Promise<void> {
  try {
    addMissingTables(path);
    // Replays the journal of a killed node. A backup takes a shard without a WAL to be complete, and the step above has removed the WAL.
    await new SqliteShard(path).close();
  } catch (error) {
    throw new Error(`${path}: cannot be upgraded from data format 1: ${messageOf(error)}`, { cause: error });
  }
}

function addMissingTables(path: string): void {
  using db = openShardDatabase(path);
  using drops = db.prepare("SELECT 1 FROM sqlite_master WHERE name = 'drops'");
  if (drops.get() === null) db.transaction(() => db.run(ADDITIONS))();
}
