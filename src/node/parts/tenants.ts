/** The tenants that a node serves, with their sessions and cache policies. */

import { rmSync } from "node:fs";
import { discard } from "#common/discard.ts";
import type { Logger } from "#common/log.ts";
import { SESSION_TIMEOUT_MS } from "#common/protocol/limits.ts";
import type { RequestOf } from "#common/protocol/messages.ts";
import type { Session } from "#node/coherence/sessions/session.ts";
import { Sessions } from "#node/coherence/sessions/sessions.ts";
import { hasWal } from "#node/metadata/checkpoint/wal.ts";
import { unlessCorrupt } from "#node/metadata/tables/errors.ts";
import type { NodeStorage, StorageNodeOptions } from "#node/node-storage.ts";
import { PolicyStore } from "#node/tenant/policy/policy-store.ts";
import { TenantRegistry } from "#node/tenant/tenant-registry.ts";

export class TenantsPart {
  readonly registry: TenantRegistry;
  readonly policy: PolicyStore;
  readonly sessions: Sessions;
  readonly #storage: NodeStorage;
  readonly #logger: Logger;
  readonly #endLimitsWatch: () => void;

  constructor({ logger, sessionTimeoutMs = SESSION_TIMEOUT_MS }: StorageNodeOptions, storage: NodeStorage) {
    const { directory, member, engine, chunks, tenants, limits, reserve } = storage;
    this.#storage = storage;
    this.#logger = logger;
    this.#endLimitsWatch = limits.watch(() => {
      for (const tenant of tenants.values()) void tenant.limitsChanged();
    });
    this.registry = new TenantRegistry(tenants, { engine, chunks, ledgers: member.ledgers, limits, reserve, member, logger });
    this.policy = new PolicyStore(directory.policy, logger);
    // The first read finds a corrupt file, and gives an edited one its checksum.
    this.policy.refresh();
    limits.reload();
    // Mounts that cannot follow a move must lose nothing to a client that does reach this node.
    const serves = (name: string): boolean => member.routing.serves(name) && !member.routing.awaitsMounts(name);
    this.sessions = new Sessions(member.sessions, tenants, serves, logger, sessionTimeoutMs);
  }

  async start(): Promise<void> {
    const { directory, isRestored } = this.#storage;
    this.sessions.load();
    if (isRestored) await this.#adoptAll();
    rmSync(directory.restored, { force: true });
    void this.#replayJournals();
  }

  /** Opens the shards that were open at a crash, so that a corrupt journal is reported although no client asks for its namespace. */
  async #replayJournals(): Promise<void> {
    for (const tenant of [...this.registry.byName.values()]) {
      for (const { name, shard } of tenant.namespaces()) {
        // The shard reports corruption itself, and its next use meets any other failure again.
        await Promise.try(() => hasWal(this.#storage.engine.fileOf(tenant.name, name)) && shard.summary()).catch(discard);
      }
    }
  }

  /** A restored backup has deleted open files of sessions that no longer exist. */
  async #adoptAll(): Promise<void> {
    for (const tenant of this.registry.byName.values()) {
      for (const { name, shard } of tenant.namespaces()) await unlessCorrupt(() => this.sessions.adopt(tenant.name, name, shard));
    }
  }

  introduced(session: Session, about: RequestOf<"introduce">): void {
    Object.assign(session.about, about);
    const { address, version, host, kind, namespaces } = session.about;
    this.#logger.info(
      { tenant: session.tenant, session: session.id.toHex(), remoteAddress: address, host, kind, namespaces, clientVersion: version },
      "client connected",
    );
  }

  stop(): void {
    this.sessions.close();
    this.#endLimitsWatch();
    for (const tenant of this.registry.byName.values()) tenant.close();
  }
}
