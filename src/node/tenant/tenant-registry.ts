/**
 * The tenants that this node serves. A standalone node opens all of them at startup, and creates a new one on its first contact. In a
 * cluster, cluster/hosting.ts adds and removes tenants as their ownership changes.
 */

import type { Logger } from "#common/log.ts";
import { NodeError } from "#common/protocol/errors.ts";
import type { ChunkStore } from "#node/chunks/chunk-store.ts";
import type { DiskReserve } from "#node/disk/disk-reserve.ts";
import { DEFAULT_NAMESPACE, type MetadataEngine } from "#node/metadata/engine.ts";
import type { SqliteEngine } from "#node/metadata/sqlite/engine.ts";
import type { LimitsStore } from "#node/space/limits.ts";
import { type FencedStores, openTenant } from "./open-tenants.ts";
import type { Tenant, TenantSettings } from "./tenant.ts";

/** Creates the tenants of a single node or of a cluster. ../cluster implements it. */
export interface TenantFactory {
  /** Whether a client's first contact creates its tenant. If not, a replica creates a tenant when it becomes its first owner. */
  readonly areCreatedOnContact: boolean;
  /** Returns a Tenant that is not loaded yet. */
  instantiate(name: string, engine: MetadataEngine, chunks: ChunkStore, settings: TenantSettings): Tenant;
}

interface RegistryParts extends FencedStores {
  readonly engine: SqliteEngine;
  readonly limits: LimitsStore;
  readonly reserve: Pick<DiskReserve, "space">;
  readonly member: { readonly tenants: TenantFactory };
  readonly logger: Logger;
}

export class TenantRegistry {
  /** The tenants by name, shared with the other parts of the node. */
  readonly byName: Map<string, Tenant>;
  readonly #parts: RegistryParts;
  /** Tenants that are being created. */
  readonly #creating = new Map<string, Promise<Tenant>>();

  constructor(byName: Map<string, Tenant>, parts: RegistryParts) {
    this.byName = byName;
    this.#parts = parts;
  }

  /** Returns the tenant. Its first contact creates it, with its first namespace. @throws NodeError "moved" in a cluster, on a non-owner */
  async getOrCreate(name: string): Promise<Tenant> {
    const known = this.byName.get(name);
    if (known !== undefined) return known;
    const pending = this.#creating.get(name);
    if (pending !== undefined) return await pending;
    const created = this.#create(name).finally(() => this.#creating.delete(name));
    this.#creating.set(name, created);
    return await created;
  }

  /** Returns a Tenant that is neither loaded nor registered. */
  instantiate(name: string): Promise<Tenant> {
    const { engine, limits, reserve, member, logger } = this.#parts;
    const settings = { limits: () => limits.of(name), metadataDisk: () => reserve.space(), logger };
    return openTenant(name, this.#parts, (store) => member.tenants.instantiate(name, engine, store, settings));
  }

  async #create(name: string): Promise<Tenant> {
    if (!this.#parts.member.tenants.areCreatedOnContact) throw new NodeError("moved", "");
    const tenant = await this.instantiate(name);
    await tenant.createNamespace(DEFAULT_NAMESPACE);
    this.byName.set(name, tenant);
    this.#parts.logger.info({ tenant: name }, "new tenant");
    return tenant;
  }

  /** Resolves when the mounts of all tenants have flushed their batches. */
  recallBuffered(): Promise<unknown> {
    return Promise.all([...this.byName.values()].map((tenant) => tenant.recallBuffered()));
  }
}
