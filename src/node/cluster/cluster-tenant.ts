/** A tenant that a cluster's node serves: its deleted namespaces are kept by kept-namespaces.ts. */
import type { ChunkStore } from "../chunks/chunk-store.ts";
import type { MetadataEngine } from "../engines/engine.ts";
import type { TenantLimits } from "../limits.ts";
import { Tenant } from "../tenant.ts";
import type { EtcdRoom } from "./etcd-room.ts";
import { KeepingEngine, type KeepingParts } from "./kept-namespaces.ts";

export class ClusterTenant extends Tenant {
  readonly #engine: KeepingEngine;
  readonly #room: EtcdRoom;
  /** Deletes and undeletes that wait for etcd. Their namespace is neither among the living nor among the kept ones meanwhile. */
  readonly #moves = new Set<Promise<void>>();

  constructor(name: string, engine: MetadataEngine, chunks: ChunkStore, limits: () => TenantLimits, parts: KeepingParts) {
    const keeping = new KeepingEngine(engine, parts);
    super(name, keeping, chunks, limits);
    this.#engine = keeping;
    this.#room = parts.room;
  }

  override async load(): Promise<void> {
    await this.#engine.load(this.name);
    await super.load();
  }

  override retireNamespace(name: string, keepSeconds: number): Promise<void> {
    return this.#move(() => super.retireNamespace(name, keepSeconds));
  }

  override reviveNamespace(name: string): Promise<void> {
    return this.#move(() => super.reviveNamespace(name));
  }

  /** @throws NodeError "no_space" while etcd is at its quota */
  async #move(work: () => Promise<void>): Promise<void> {
    this.#room.require();
    const move = work();
    this.#moves.add(move);
    await move.finally(() => this.#moves.delete(move));
  }

  /** Waits for moves: the collector would take their namespace's chunks for unused. */
  override async references(ids: readonly Uint8Array[], graceMs: number): ReturnType<Tenant["references"]> {
    while (this.#moves.size > 0) await Promise.allSettled(this.#moves);
    return await super.references(ids, graceMs);
  }
}
