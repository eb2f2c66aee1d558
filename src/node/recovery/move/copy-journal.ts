/** DIR/move/RESERVATION.db: the copies that were read back from the new store, so that no later run reads them again. It may be deleted. */

import { Database } from "bun:sqlite";
import { join } from "node:path";
import { createFor } from "#common/process/hand-over.ts";
import type { NamedObject } from "#node/chunks/objects/object-directory.ts";
import type { ReferencePage } from "#node/maintenance/reference-scan.ts";
import type { TenantChunkIds } from "#node/metadata/tables/chunk-id-set.ts";

const SCHEMA = `
CREATE TABLE IF NOT EXISTS copies(tenant TEXT, name TEXT, bytes INTEGER NOT NULL, version INTEGER, PRIMARY KEY(tenant, name)) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS referenced(tenant TEXT NOT NULL, id BLOB NOT NULL);
`;

export function moveDirectory(dataDir: string): string {
  return join(dataDir, "move");
}

/** Calls throw SQLite's errors. */
export class CopyJournal implements Disposable {
  readonly #db: Database;

  /** Each reservation (target-store.ts) has its own, so a run with a mistyped store loses no progress. */
  constructor(dataDir: string, reservation: string) {
    createFor(moveDirectory(dataDir), null);
    const db = new Database(join(moveDirectory(dataDir), `${reservation}.db`), { create: true });
    this.#db = db;
    db.run(`PRAGMA locking_mode=EXCLUSIVE; PRAGMA journal_mode=WAL; PRAGMA synchronous=NORMAL; ${SCHEMA.trim()}`);
  }

  add(tenant: string, name: string, bytes: number): void {
    this.#db.query("INSERT OR REPLACE INTO copies VALUES(?, ?, ?, NULL)").run(tenant, name, bytes);
  }

  forgetCopies(): void {
    this.#db.run("DELETE FROM copies");
  }

  /** Whether a listed object is a verified copy, and has not changed since it was first listed. */
  vouchesFor(tenant: string, { name, bytes, modifiedMs, version: text = String(modifiedMs) }: NamedObject): boolean {
    const select = "SELECT bytes, version FROM copies WHERE tenant = ? AND name = ?";
    const row = this.#db.query<{ bytes: number; version: number | null }, [string, string]>(select).get(tenant, name);
    if (row?.bytes !== bytes) return false;
    const version = Bun.hash.crc32(text);
    if (row.version === null) this.#db.query("UPDATE copies SET version = ? WHERE tenant = ? AND name = ?").run(version, tenant, name);
    return (row.version ?? version) === version;
  }

  saveReferences(references: TenantChunkIds): void {
    const db = this.#db;
    db.transaction(() => {
      db.run("DELETE FROM referenced; PRAGMA user_version = 1");
      for (const [tenant, ids] of references) for (const id of ids) db.query("INSERT INTO referenced VALUES(?, ?)").run(tenant, id);
    })();
  }

  *references(): Generator<ReferencePage> {
    using rows = this.#db.prepare<{ tenant: string; id: Uint8Array }, []>("SELECT tenant, id FROM referenced");
    for (const { tenant, id } of rows.iterate()) yield { tenant, shard: null, ids: [id] };
  }

  /** Whether references were ever saved. */
  get hasReferences(): boolean {
    return this.#db.query("SELECT 1 FROM pragma_user_version WHERE user_version = 1").get() !== null;
  }

  [Symbol.dispose](): void {
    this.#db.close();
  }
}
