/**
 * Release 0.8.0 and earlier change a directory's databases, but not the sums of their pages. After a rollback those sums are wrong.
 *
 * Every release records a start in node.db before it changes anything, with a random id. The ids of the releases that keep sums end in a
 * checksum of their own. So if the last id does not, the sums are forgotten, and the next reads set them again.
 */
import type { Database } from "bun:sqlite";
import { randomBytes } from "node:crypto";
import { existsSync, readdirSync } from "node:fs";
import { join } from "node:path";
import { INSTANCE_ID_BYTES } from "#common/protocol/limits.ts";
import { forgetSums } from "#common/sqlite/page-sums.ts";

const CHECK_AT = INSTANCE_ID_BYTES - Uint32Array.BYTES_PER_ELEMENT;

function checkOf(id: Uint8Array): number {
  return Bun.hash.crc32(id.subarray(0, CHECK_AT));
}

export function newStartId(): Uint8Array {
  const id = randomBytes(INSTANCE_ID_BYTES);
  id.writeUInt32BE(checkOf(id), CHECK_AT);
  return new Uint8Array(id);
}

function wasLastStartEarlier(db: Database): boolean {
  using tables = db.prepare("SELECT 1 FROM sqlite_master WHERE name = 'starts'");
  if (tables.get() === null) return false;
  using last = db.prepare<{ id: unknown }, []>("SELECT id FROM starts ORDER BY number DESC LIMIT 1");
  const id = last.get()?.id;
  return id instanceof Uint8Array && id.length === INSTANCE_ID_BYTES && Buffer.from(id).readUInt32BE(CHECK_AT) !== checkOf(id);
}

function pathsIn(directory: string): string[] {
  return existsSync(directory) ? readdirSync(directory).map((name) => join(directory, name)) : [];
}

/** `db` is the node.db of `directory`, and must not check its pages yet. @throws SQLite and system errors */
export function forgetSumsAfterRollback(db: Database, directory: string): void {
  if (!wasLastStartEarlier(db)) return;
  const shards = pathsIn(join(directory, "tenants")).flatMap((tenant) => pathsIn(join(tenant, "namespaces")));
  for (const shard of shards) forgetSums(join(shard, "shard.db"));
  for (const name of ["chunk-names.db", "node.db"]) forgetSums(join(directory, name));
}
