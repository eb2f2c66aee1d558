/** Connects the cluster to the storage node: opens and closes tenants on failover, and applies the log on replicas. */

import { statSync } from "node:fs";
import { LEASE_MS } from "#common/protocol/limits.ts";
import type { Session } from "#node/coherence/sessions/session.ts";
import type { Sessions } from "#node/coherence/sessions/sessions.ts";
import { DEFAULT_NAMESPACE } from "#node/metadata/engine.ts";
import type { SqliteEngine } from "#node/metadata/sqlite/engine.ts";
import type { Tenant } from "#node/tenant/tenant.ts";
import type { ClusterHost } from "./cluster-member.ts";
import { FOLLOW_MS } from "./membership/moves.ts";

export interface HostingParts {
  readonly engine: SqliteEngine;
  /** The tenants that this node serves. */
  readonly tenants: Map<string, Tenant>;
  readonly sessions: Sessions;
  readonly makeTenant: (name: string) => Promise<Tenant>;
  /** Protects the uncommitted uploads of returning sessions from garbage collection. */
  readonly expectReturning: () => void;
  readonly hold: (onBroken: () => void) => () => void;
  readonly shred: (tenant: string) => void;
  readonly announceMembers: () => void;
  readonly closeConnections: (tenant: string, reason: string) => void;
}

export class Hosting implements ClusterHost {
  readonly #current: () => HostingParts | null;
  /** The active sessions that each served tenant had on its previous owner, and the performance.now() of the change. */
  readonly #inherited = new Map<string, { readonly sessions: readonly Session[]; readonly atMs: number }>();

  /** `current` gives null until the node exists, which is built on the member. The member starts after that. */
  constructor(current: () => HostingParts | null) {
    this.#current = current;
  }

  get #parts(): HostingParts {
    const parts = this.#current();
    if (parts === null) throw new Error("the node has not started");
    return parts;
  }

  async startOwning(name: string): Promise<void> {
    const { engine, tenants, sessions, makeTenant, expectReturning } = this.#parts;
    // The databases were opened to follow the log. The owner reopens them to write it.
    await engine.evictTenant(name);
    const tenant = await makeTenant(name);
    await tenant.load();
    if (tenant.names().length === 0 && tenant.retired().length === 0) await tenant.createNamespace(DEFAULT_NAMESPACE);
    tenants.set(name, tenant);
    expectReturning();
    sessions.take(tenant);
    this.#inherited.set(name, { sessions: this.#activeSessions(name), atMs: performance.now() });
  }

  async handOver(name: string): Promise<void> {
    const { engine, tenants, sessions, closeConnections } = this.#parts;
    closeConnections(name, "another node serves the tenant");
    sessions.drop(name);
    this.#inherited.delete(name);
    const tenant = tenants.get(name);
    tenants.delete(name);
    tenant?.close();
    await engine.evictTenant(name);
  }

  #activeSessions(tenant: string): Session[] {
    return this.#parts.sessions.all.filter((session) => session.tenant === tenant && !session.isDormant);
  }

  hasMounts(tenant: string): boolean {
    const responds = ({ meta, lastHeardMs }: Session): boolean => meta !== null && performance.now() - lastHeardMs < LEASE_MS;
    return this.#activeSessions(tenant).some((session) => session.about.kind === "mount" && responds(session));
  }

  haveMountsFollowed(tenant: string): boolean {
    const inherited = this.#inherited.get(tenant)?.sessions ?? [];
    // A session counts as a command's until its client has introduced itself to this node.
    return inherited.length === 0 || inherited.some(({ about }) => about.kind === "mount");
  }

  areMountsReturning(tenant: string): boolean {
    const progress = this.#parts.sessions.recoveryProgress(tenant);
    const isEarly = performance.now() - (this.#inherited.get(tenant)?.atMs ?? 0) < FOLLOW_MS;
    return progress !== null && (progress.returned > 0 || isEarly);
  }

  async follow(tenant: string, namespace: string): Promise<void> {
    if (this.#current() !== null) await (await this.#parts.engine.open(tenant, namespace)).follow();
  }

  async forgetSession(tenant: string, namespace: string, session: Uint8Array): Promise<void> {
    const shard = await this.#parts.engine.open(tenant, namespace);
    await shard.follow();
    await shard.forgetSession(session);
  }

  async forget(tenant: string, namespace: string): Promise<void> {
    await this.#current()?.engine.forget(tenant, namespace);
  }

  async copy(tenant: string, namespace: string, path: string): Promise<number> {
    await this.#parts.tenants.get(tenant)?.find(namespace)?.leases.exclusive.recallAll();
    return await (await this.#parts.engine.open(tenant, namespace)).copyTo(path);
  }

  async adopt(tenant: string, namespace: string, path: string): Promise<void> {
    await this.#parts.engine.adopt(tenant, namespace, path);
  }

  bytesOf(tenant: string, namespace: string): number {
    const file = this.#parts.engine.fileOf(tenant, namespace);
    return [file, `${file}-wal`].reduce((sum, path) => sum + (statSync(path, { throwIfNoEntry: false })?.size ?? 0), 0);
  }

  announceMembers(): void {
    this.#current()?.announceMembers();
  }

  hold(onBroken: () => void): () => void {
    return this.#parts.hold(onBroken);
  }

  shred(tenant: string): void {
    this.#parts.shred(tenant);
  }
}
