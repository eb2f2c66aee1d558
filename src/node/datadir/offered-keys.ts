/**
 * The lists of wrapped keys that a cluster's owners have offered to this node, by their marks (cluster/replication/key-changes.ts). An offer
 * means nothing until etcd names its mark. It has a table of its own, so that no backup or earlier release takes it for the tenant's keys.
 */
import type { Database } from "bun:sqlite";
import type { StoredKey } from "#common/protocol/messages/keys.ts";

/** The trigger also runs when an earlier release shreds a tenant. Its table exists after lockOutFormat1. */
export const OFFERS_SCHEMA = `
CREATE TABLE IF NOT EXISTS offered_keys(tenant TEXT NOT NULL, mark TEXT NOT NULL, epoch INTEGER NOT NULL, wrapped BLOB NOT NULL,
  PRIMARY KEY(tenant, mark, epoch)) WITHOUT ROWID;
CREATE TRIGGER IF NOT EXISTS shred_offered_keys AFTER INSERT ON shredded_tenants BEGIN DELETE FROM offered_keys WHERE tenant = NEW.tenant; END;
`;

/** Runs `work`, and translates its errors. */
type Guard = <T>(work: () => T) => T;

/** Every method throws NodeError. */
export class OfferedKeys {
  readonly #db: Database;
  readonly #guard: Guard;

  constructor(db: Database, guard: Guard) {
    this.#db = db;
    this.#guard = guard;
  }

  /** The offer is durable when this returns. */
  add(tenant: string, mark: string, keys: readonly StoredKey[]): void {
    using insert = this.#db.prepare("INSERT OR IGNORE INTO offered_keys(tenant, mark, epoch, wrapped) VALUES(?, ?, ?, ?)");
    this.#guard(
      this.#db.transaction(() => {
        for (const { epoch, wrapped } of keys) insert.run(tenant, mark, epoch, wrapped);
      }),
    );
  }

  /** Returns an empty list for an unknown mark. */
  get(tenant: string, mark: string): StoredKey[] {
    using select = this.#db.prepare<StoredKey, [string, string]>(
      "SELECT epoch, wrapped FROM offered_keys WHERE tenant = ? AND mark = ? ORDER BY epoch",
    );
    return this.#guard(() => select.all(tenant, mark));
  }

  /** Deletes the offers that can no longer be committed, because the tenant has `count` keys in force. */
  deleteUpTo(tenant: string, count: number): void {
    const outdated = "SELECT mark FROM offered_keys WHERE tenant = ?1 GROUP BY mark HAVING COUNT(*) <= ?2";
    this.#guard(() => this.#db.run(`DELETE FROM offered_keys WHERE tenant = ?1 AND mark IN (${outdated})`, [tenant, count]));
  }
}
