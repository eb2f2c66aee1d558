/**
 * Fetches full copies of namespaces that are corrupt here, or that this replica can no longer rebuild from the log. Each is scrubbed before
 * it replaces anything. Also deletes copies that the node no longer needs.
 */
import { rmSync } from "node:fs";
import { join } from "node:path";
import type { Logger } from "#common/log.ts";
import type { TlsIdentity } from "#common/transport/transport.ts";
import { corruptionOfCopy } from "#node/metadata/sqlite/scrub.ts";
import type { Findings } from "#node/monitoring/health/findings.ts";
import type { Change } from "../etcd/messages.ts";
import { Key } from "../layout/key-layout.ts";
import type { ClusterState } from "../state/cluster-state.ts";
import type { CorruptCopies } from "./corrupt-copies.ts";
import { fetchCopy } from "./peers.ts";
import type { ShardLogs } from "./shard-logs.ts";

/** Implemented by the storage node. */
export interface CopiesHost {
  /** Replaces this node's database with a copy. */
  adopt(tenant: string, namespace: string, path: string): Promise<void>;
  forget(tenant: string, namespace: string): Promise<void>;
}

export interface CopiesOptions {
  readonly node: string;
  readonly state: ClusterState;
  readonly logs: ShardLogs;
  readonly corrupt: CorruptCopies;
  readonly findings: Findings;
  readonly host: CopiesHost;
  /** Holds copies in transit. It must be on the data directory's filesystem. */
  readonly directory: string;
  readonly identity: () => TlsIdentity;
  /** Changes that need no owner. */
  readonly write: (changes: readonly Change[]) => Promise<void>;
  readonly logger: Logger;
}

export class Copies {
  readonly #options: CopiesOptions;
  #fetching = false;
  #stopped = false;

  constructor(options: CopiesOptions) {
    this.#options = options;
  }

  /** Fetches incomplete and corrupt namespaces from their owners. The next call retries failures. */
  async fetch(): Promise<void> {
    if (this.#fetching) return;
    this.#fetching = true;
    const { logs, findings, directory, logger } = this.#options;
    const corrupt = findings.shards.filter(({ tenant, namespace }) => logs.follows(tenant, namespace));
    for (const { tenant, namespace } of [...logs.incomplete(), ...corrupt]) {
      const path = join(directory, `fetched-${crypto.randomUUID()}`);
      try {
        if (!this.#stopped) await this.#replace(tenant, namespace, path);
      } catch (error) {
        logger.warn({ tenant, namespace, err: error }, "cannot fetch a copy of the namespace; retrying");
      } finally {
        rmSync(path, { force: true });
      }
    }
    this.#fetching = false;
  }

  async #replace(tenant: string, namespace: string, path: string): Promise<void> {
    const { node, state, logs, corrupt, findings, host, identity, write, logger } = this.#options;
    const owner = state.text(Key.owner(tenant));
    const address = owner === null ? null : state.text(Key.node(owner));
    if (owner === null || address === null || owner === node) return;
    // A corrupt copy is better than none, unless an intact replica is about to become the owner.
    const acceptsCorrupt = (): boolean => !logs.follows(tenant, namespace) && !corrupt.hasIntactReplica(tenant, owner);
    if (corrupt.isCorrupt(owner, tenant, namespace) && !acceptsCorrupt()) return;
    const mark = state.text(Key.ns(tenant, namespace));
    using _retained = logs.retain(tenant, namespace);
    const seq = await fetchCopy(address, identity(), tenant, namespace, path);
    const corruption = await corruptionOfCopy(path);
    if (corruption !== null && !this.#stopped) {
      logger.warn({ tenant, namespace, owner, found: String(corruption) }, "the owner's copy of the namespace is corrupt");
      await write([{ put: Key.corrupt(owner, tenant, namespace), value: "" }]);
      if (!acceptsCorrupt()) return;
    }
    // It may have been deleted meanwhile, and the name be another's by now.
    if (this.#stopped || state.text(Key.ns(tenant, namespace)) !== mark || !logs.abandon(tenant, namespace)) return;
    await host.adopt(tenant, namespace, path);
    if (corruption === null) findings.removeShard(tenant, namespace);
    else findings.addShard(tenant, namespace, corruption);
    logs.copied(tenant, namespace, seq);
    // At once, or a restart would replace the copy again. Housekeeping repeats it after a failure.
    if (corruption === null) await write([{ remove: Key.corrupt(node, tenant, namespace) }]).catch(() => undefined);
    logger.info({ tenant, namespace, seq, from: owner }, "this node has a new copy of the namespace");
  }

  /** Deletes copies that the tenant's current replicas all have. @throws GrpcError, NodeError */
  async drop(): Promise<void> {
    const { node, state, logs, host, write, logger } = this.#options;
    for (const { tenant, namespace } of logs.surplus((other) => state.text(Key.node(other)) !== null)) {
      // Update etcd first: it must never list a copy that does not exist.
      await write([{ remove: Key.has(node, tenant, namespace) }]);
      logs.dropped(tenant, namespace);
      await host.forget(tenant, namespace);
      logger.info({ tenant, namespace }, "this node is no longer a replica of the namespace: its copy is deleted");
    }
  }

  stop(): void {
    this.#stopped = true;
  }
}
