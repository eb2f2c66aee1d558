/** Compares the wrapped keys of a new full backup with those of the earlier ones. A wrapped key has no checksum that a node could verify. */
import { Database } from "bun:sqlite";
import { readFileSync } from "node:fs";
import { codeOf } from "#common/code-of.ts";
import { messageOf } from "#common/message-of.ts";
import type { StoredKey } from "#common/protocol/messages/keys.ts";
import { changedKey } from "./changed-keys.ts";
import { NODE_DATABASE, type Point, pointPath } from "./point.ts";
import type { BackupStore } from "./store.ts";

/** Bytes 18 and 19 of the header are 1 without a WAL, which a database in memory cannot have (sqlite.org/fileformat.html, 1.3.3). */
const FORMAT_VERSIONS_AT = 18;
const FORMAT_WITHOUT_WAL = 1;

/** The content of a backup's node.db. */
export interface BackedUpKeys {
  readonly keys: ReadonlyMap<string, readonly StoredKey[]>;
  readonly shredded: ReadonlySet<string>;
  /** A restored node gets a new instance, and so does each backup of a cluster. */
  readonly instance: string | undefined;
}

/** It works in memory, so that no further copy of the keys can outlive a shred. @throws SQLite errors */
function parseKeys(file: Uint8Array): BackedUpKeys {
  using db = Database.deserialize(file.fill(FORMAT_WITHOUT_WAL, FORMAT_VERSIONS_AT, FORMAT_VERSIONS_AT + 2), { readonly: true });
  const rows = <Row>(sql: string): Row[] => {
    using statement = db.prepare<Row, []>(sql);
    return statement.all();
  };
  // A flipped bit may have changed the type of a value.
  const keys = rows<StoredKey & { tenant: string }>(
    "SELECT tenant, epoch, CAST(ifnull(wrapped, '') AS BLOB) AS wrapped FROM keys ORDER BY epoch",
  );
  // The view `shredded` refuses a connection that has written nothing: see stored-format.ts.
  const hasView = rows("SELECT 1 FROM sqlite_master WHERE name = 'shredded_tenants'").length > 0;
  const shredded = rows<{ tenant: string }>(`SELECT tenant FROM ${hasView ? "shredded_tenants" : "shredded"}`);
  return {
    keys: Map.groupBy(keys, ({ tenant }) => tenant),
    shredded: new Set(shredded.map(({ tenant }) => tenant)),
    instance: rows<{ id: string }>("SELECT hex(id) AS id FROM instance")[0]?.id,
  };
}

/** `path` is a node.db, whose WAL is ignored. @throws SQLite and system errors */
export function readKeys(path: string): BackedUpKeys {
  return parseKeys(readFileSync(path));
}

/** Returns the cause if the backup's node.db is corrupt. @throws the store's errors */
export async function readKeysOfPoint(store: BackupStore, name: string, { files }: Point): Promise<BackedUpKeys | string> {
  try {
    const file = Buffer.concat(await Array.fromAsync(store.read(pointPath(name, NODE_DATABASE))));
    const isIntact = Bun.SHA256.hash(file, "hex") === files.find(({ path }) => path === NODE_DATABASE)?.sha256;
    return isIntact ? parseKeys(file) : "it fails its checksum";
  } catch (error) {
    // An outage of the store says nothing about the file.
    if (!/^(ENOENT|EIO|not_found|damaged|SQLITE_.*)$/.test(codeOf(error))) throw error;
    return messageOf(error);
  }
}

export interface KeyCheck {
  readonly store: BackupStore;
  readonly points: ReadonlyMap<string, Point>;
  readonly now: BackedUpKeys;
  /** The tenants that have a namespace now, or were created again. */
  readonly present: ReadonlySet<string>;
  /** Whether none of the tenant's namespaces has a record. */
  readonly isEmpty: (tenant: string) => Promise<boolean>;
  /** The data was restored, and no node has started in it since. */
  readonly isRestored: boolean;
  /** Each backup of a cluster has a new instance, so that does not prove a restore. */
  readonly isOfCluster: boolean;
  readonly warn: (line: string) => void;
}

export interface KeyChange {
  readonly tenant: string;
  /** The newest backup that has the former key. */
  readonly backup: string;
  readonly change: string;
  /** Only a restore would explain the change, and it is unknown whether there was one. */
  readonly isUnproven: boolean;
}

/**
 * Compares with the previous backup. If that one is unreadable, or of a release that did not compare, the one before it counts too.
 * @throws the store's errors
 */
export async function findKeyChanges(check: KeyCheck): Promise<KeyChange[]> {
  const { store, points, now, present, isEmpty, isRestored, isOfCluster, warn } = check;
  const changes = new Map<string, KeyChange>();
  for (const [backup, point] of [...points].reverse()) {
    const before = await readKeysOfPoint(store, backup, point);
    if (typeof before === "string") {
      warn(`warning: ${pointPath(backup, NODE_DATABASE)} is corrupt (${before}), so that backup cannot be restored`);
      continue;
    }
    const mayHaveGoneBack = isRestored || before.instance !== now.instance;
    for (const [tenant, keys] of before.keys) {
      // The restored backup may be older than the tenant.
      if (now.shredded.has(tenant) || changes.has(tenant) || (mayHaveGoneBack && !present.has(tenant))) continue;
      const own = now.keys.get(tenant) ?? [];
      // A tenant gets its first key from its first client.
      const isNew = mayHaveGoneBack && own.length === 0 && (await isEmpty(tenant));
      const refused = isNew ? null : changedKey(keys, own, mayHaveGoneBack);
      const change = refused ?? (isOfCluster ? changedKey(keys.slice(0, 1), own, false) : null);
      if (change !== null) changes.set(tenant, { tenant, backup, change, isUnproven: refused === null });
    }
    if (point.formerKeys !== undefined) break;
  }
  return [...changes.values()];
}
