/** Gives a data directory that was assembled from copies of shards and grants the format that these need. */
import { closeSync, openSync, readSync } from "node:fs";
import { GrantRecords } from "#common/pki/grant-records.ts";
import { SqliteEngine } from "#node/metadata/sqlite/engine.ts";
import { HISTORY_SCHEMA_VERSION, HOLDS_SCHEMA_VERSION } from "#node/metadata/tables/database.ts";
import type { DataDirectory } from "./data-directory.ts";
import { GRANTS_DATA_FORMAT, HOLDS_DATA_FORMAT, SNAPSHOT_DATA_FORMAT } from "./data-format.ts";
import type { NodeDatabase } from "./node-database.ts";

/** A u32be in the database's header (sqlite.org/fileformat.html, 1.3). */
const USER_VERSION_AT = 60;

function schemaVersion(path: string): number {
  const version = Buffer.alloc(4);
  const fd = openSync(path, "r");
  try {
    readSync(fd, version, 0, version.length, USER_VERSION_AT);
  } finally {
    closeSync(fd);
  }
  return version.readUInt32BE();
}

/** The shards must be closed and checkpointed. @returns whether any has, or once had, a snapshot or a hold */
export function raiseFormatForShards(directory: DataDirectory, database: NodeDatabase): { hasHistory: boolean; hasHolds: boolean } {
  const engine = new SqliteEngine(directory.tenants);
  const versions = directory.tenantNames().flatMap((tenant) => {
    const shards = [...engine.list(tenant), ...engine.retired(tenant).map(({ id }) => id)];
    return shards.map((shard) => schemaVersion(engine.fileOf(tenant, shard)));
  });
  const hasHistory = versions.some((version) => version >= HISTORY_SCHEMA_VERSION);
  const hasHolds = versions.some((version) => version >= HOLDS_SCHEMA_VERSION);
  if (hasHistory) database.raiseFormat(SNAPSHOT_DATA_FORMAT);
  if (hasHolds) database.raiseFormat(HOLDS_DATA_FORMAT);
  if (new GrantRecords(directory.pki).hasDatabase) database.raiseFormat(GRANTS_DATA_FORMAT);
  return { hasHistory, hasHolds };
}
