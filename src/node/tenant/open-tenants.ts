/** Opens tenants with their chunk stores: for a node, and for commands that work on a stopped node's directory. */

import { existsSync } from "node:fs";
import { join } from "node:path";
import { NodeError } from "#common/protocol/errors.ts";
import type { ChunkStore, ChunkStores } from "#node/chunks/chunk-store.ts";
import { DeletionFence, type FenceLedgers } from "#node/chunks/fence/deletion-fence.ts";
import { DeletionNotices } from "#node/chunks/fence/deletion-notices.ts";
import { ChunkDisk } from "#node/chunks/local/chunk-disk.ts";
import type { DataDirectory } from "#node/datadir/data-directory.ts";
import type { NodeDatabase } from "#node/datadir/node-database.ts";
import type { SqliteEngine } from "#node/metadata/sqlite/engine.ts";
import { unlessCorrupt } from "#node/metadata/tables/errors.ts";
import { Tenant, type TenantSettings } from "./tenant.ts";

/** A node's chunk stores, with the ledgers that fence their deletions. */
export interface FencedStores {
  readonly chunks: ChunkStores;
  readonly ledgers: FenceLedgers;
}

/** Returns the tenant that `create` builds on its chunk store. It is not loaded yet. @throws NodeError, GrpcError */
export async function openTenant(name: string, { chunks, ledgers }: FencedStores, create: (store: ChunkStore) => Tenant): Promise<Tenant> {
  if (chunks.records === undefined) return create(chunks.of(name));
  const fence = new DeletionFence(ledgers.ledgerOf(name), new DeletionNotices(chunks.records, name));
  await fence.open({
    // A corrupt namespace must not fail the others' uploads. The upload stores the same content under the new name.
    isReferenced: async (id) => (await unlessCorrupt(() => tenant.references([Uint8Array.fromHex(id)], 0)))?.referenced.size === 1,
    renamed: () => tenant.holds.forget(0),
  });
  const tenant = create(chunks.of(name, fence));
  return tenant;
}

/** Whether any intact namespace of the tenant refers to a chunk. @throws NodeError */
async function refersToChunks(engine: SqliteEngine, tenant: string): Promise<boolean> {
  for (const namespace of engine.list(tenant)) {
    const summary = await unlessCorrupt(async () => (await engine.open(tenant, namespace)).summary());
    if (summary !== null && summary.totals.sums.chargedBytes > 0) return true;
  }
  return false;
}

/** @throws Error, one line, if the disk of the tenant's chunks is missing */
async function requireChunks(directory: DataDirectory, engine: SqliteEngine, tenant: string): Promise<void> {
  await new ChunkDisk(directory, tenant)
    .requireChunks(() => refersToChunks(engine, tenant))
    .catch((error: unknown) => {
      // The command would add the advice for a failing disk to a NodeError.
      throw error instanceof NodeError ? new Error(error.message, { cause: error }) : error;
    });
}

/** Opens every tenant of a single node, except shredded ones. Call upgradeShards first. */
export async function openTenants(
  directory: DataDirectory,
  engine: SqliteEngine,
  database: NodeDatabase,
  stores: FencedStores,
  settingsOf?: (tenant: string) => TenantSettings,
): Promise<Map<string, Tenant>> {
  const tenants = new Map<string, Tenant>();
  const unmigrated = new Set(database.unmigratedTenants);
  for (const name of directory.tenantNames()) {
    if (database.isShredded(name)) continue;
    // An interrupted first contact created only the directory: treat the tenant as new.
    if (!existsSync(join(directory.tenants, name, "namespaces"))) continue;
    engine.cleanUp(name);
    if (stores.chunks.records === undefined) await requireChunks(directory, engine, name);
    const tenant = await openTenant(name, stores, (store) => new Tenant(name, engine, store, settingsOf?.(name)));
    tenant.isUnmigrated = unmigrated.has(name);
    await tenant.load();
    tenants.set(name, tenant);
  }
  return tenants;
}
