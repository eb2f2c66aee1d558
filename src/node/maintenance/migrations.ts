/**
 * The node's half of a migration from data format 1. The node cannot decrypt, so `kiseki migrate` converts the records and chunks (src/client/migrate). Until it
 * finishes, the node admits that one session to the tenant's data and suspends the tenant's garbage collection.
 */

import type { Logger } from "#common/log.ts";
import { NodeError } from "#common/protocol/errors.ts";
import type { OpName, RequestOf, ResponseOf } from "#common/protocol/messages.ts";
import { migratedChunkId, unmigratedError } from "#common/protocol/model/migration.ts";
import { pagesOfParts } from "#node/chunks/listing.ts";
import type { Session } from "#node/coherence/sessions/session.ts";
import type { NodeDatabase } from "#node/datadir/node-database.ts";
import { chunkName } from "#node/metadata/tables/chunk-list.ts";
import type { Tenant } from "#node/tenant/tenant.ts";
import type { GarbageCollector } from "./gc.ts";

/** Requests that neither read nor change the tenant's records, chunks or namespaces. Shredding needs no migration first. */
const ALWAYS_ALLOWED: ReadonlySet<OpName> = new Set<OpName>([
  "hello",
  "ping",
  "bye",
  "introduce",
  "discover",
  "chunkServers",
  "clientList",
  "clientPage",
  "trafficGather",
  "nodeStatus",
  "tenantLimit",
  "namespaceLimit",
  "policyGet",
  "namespaceList",
  "namespaceRetired",
  "keyShred",
  "migrate",
]);

export class Migrations {
  readonly #database: NodeDatabase;
  readonly #collector: GarbageCollector;
  readonly #logger: Logger;
  /** The session that migrates each tenant. After a restart of the node it has to begin again. */
  readonly #migrators = new Map<Tenant, Session>();

  constructor(database: NodeDatabase, collector: GarbageCollector, logger: Logger) {
    this.#database = database;
    this.#collector = collector;
    this.#logger = logger;
    for (const tenant of database.unmigratedTenants)
      logger.warn({ tenant }, "the tenant has data format 1 and cannot be mounted until kiseki migrate has run with its credentials");
  }

  /** @throws NodeError when the request has to wait for the tenant's migration */
  admit(tenant: Tenant, session: Session | null, op: OpName): void {
    if (tenant.isUnmigrated && !ALWAYS_ALLOWED.has(op) && this.#migrators.get(tenant) !== session) throw unmigratedError(tenant.name);
  }

  /** Every step can be repeated. @throws NodeError */
  async step(tenant: Tenant, session: Session, { step, chunks }: RequestOf<"migrate">): Promise<ResponseOf<"migrate">> {
    if (!tenant.isUnmigrated) return { state: "migrated" };
    const migrator = this.#migrators.get(tenant);
    if (step === "begin") {
      if (migrator !== undefined && migrator !== session && migrator.meta !== null && !migrator.ended)
        throw new NodeError(
          "exists",
          `tenant ${tenant.name} is being migrated from ${migrator.about.address}; wait for that command to end`,
        );
      this.#migrators.set(tenant, session);
      return { state: "migrating" };
    }
    if (migrator !== session) throw unmigratedError(tenant.name);
    if (step === "release") {
      const isReleased = await (chunks.length === 0 ? this.#releaseAll(tenant) : this.#release(tenant, chunks));
      return { state: isReleased ? "migrating" : "paused" };
    }
    await this.#finish(tenant);
    return { state: "migrated" };
  }

  /** Deletes each old chunk whose re-encrypted copy exists and is named by a durable record. False: a backup may still need them. */
  async #release(tenant: Tenant, ids: readonly Uint8Array[]): Promise<boolean> {
    const { referenced } = await tenant.references(ids.map(migratedChunkId), 0);
    await syncAll(tenant);
    const deleted: Uint8Array[] = [];
    for (const id of ids) {
      const copy = migratedChunkId(id);
      if (!referenced.has(chunkName(copy)) || !(await tenant.chunks.exists(copy))) continue;
      if (await tenant.chunks.delete(id, () => this.#collector.isHeld)) deleted.push(id);
    }
    await tenant.chunkUsage.replaced(deleted);
    return !this.#collector.isHeld;
  }

  /**
   * Applies #release to every chunk that has a re-encrypted copy. A command that was killed after a commit has not released that batch, and
   * no record names it any more.
   */
  async #releaseAll(tenant: Tenant): Promise<boolean> {
    for await (const page of pagesOfParts((part) => tenant.chunks.listPart(part))) {
      if (this.#collector.isHeld) return false;
      const copied: Uint8Array[] = [];
      for (const { id } of page) if (await tenant.chunks.exists(migratedChunkId(id))) copied.push(id);
      if (copied.length > 0 && !(await this.#release(tenant, copied))) return false;
    }
    return !this.#collector.isHeld;
  }

  async #finish(tenant: Tenant): Promise<void> {
    await syncAll(tenant);
    this.#database.recordMigrated(tenant.name);
    tenant.isUnmigrated = false;
    // Only a sweep finds unreferenced chunks, such as those of a final batch whose release a kill has prevented.
    tenant.holds.forget(Number.POSITIVE_INFINITY);
    this.#migrators.delete(tenant);
    this.#logger.info({ tenant: tenant.name }, "tenant migrated");
  }
}

async function syncAll(tenant: Tenant): Promise<void> {
  for (const { shard } of tenant.namespaces()) await shard.sync();
}
