/** A tenant that a cluster's node serves: its deleted namespaces are kept by retired-namespaces.ts. */
import type { ChunkStore } from "#node/chunks/chunk-store.ts";
import type { MetadataEngine } from "#node/metadata/engine.ts";
import { Tenant, type TenantSettings } from "#node/tenant/tenant.ts";
import type { EtcdQuota } from "../layout/etcd-quota.ts";
import { RetiringEngine, type RetiringParts } from "./retired-namespaces.ts";

export class ClusterTenant extends Tenant {
  readonly #engine: RetiringEngine;
  readonly #etcdQuota: EtcdQuota;

  constructor(name: string, engine: MetadataEngine, chunks: ChunkStore, settings: TenantSettings, parts: RetiringParts) {
    const keeping = new RetiringEngine(engine, parts);
    super(name, keeping, chunks, settings);
    this.#engine = keeping;
    this.#etcdQuota = parts.etcdQuota;
  }

  override async load(): Promise<void> {
    await this.#engine.load(this.name);
    await super.load();
  }

  /** @throws NodeError "no_space" while etcd is at its quota, as reviveNamespace does */
  override async retireNamespace(name: string, keepSeconds: number): Promise<void> {
    this.#etcdQuota.require();
    await super.retireNamespace(name, keepSeconds);
  }

  override async reviveNamespace(name: string): Promise<void> {
    this.#etcdQuota.require();
    await super.reviveNamespace(name);
  }
}
