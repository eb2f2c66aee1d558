/** Deletes the copies that this node no longer needs, with their has/ keys. */
import type { Logger } from "#common/log.ts";
import type { Change } from "../etcd/messages.ts";
import { Key } from "../layout/key-layout.ts";
import type { ClusterState } from "../state/cluster-state.ts";
import { baseOf, canOwnIntact } from "../state/holdings.ts";
import type { ShardLogs } from "./shard-logs.ts";

export interface SurplusCopiesOptions {
  readonly node: string;
  readonly state: ClusterState;
  readonly logs: ShardLogs;
  readonly host: { forget(tenant: string, namespace: string): Promise<void> };
  readonly replicasOf: (tenant: string) => string[];
  readonly write: (changes: readonly Change[]) => Promise<void>;
  readonly logger: Logger;
}

/** Earlier releases may have left thousands of keys, and the round must get back to truncating the logs. */
const DELETED_PER_ROUND = 100;

/** Calls throw GrpcError and NodeError. */
export class SurplusCopies {
  readonly #options: SurplusCopiesOptions;

  constructor(options: SurplusCopiesOptions) {
    this.#options = options;
  }

  /** Deletes the copies of deleted namespaces, and those of tenants that have moved to other replicas. */
  async sweep(): Promise<void> {
    const { node, state, logs, host, write, logger } = this.#options;
    const moved = new Map<string, boolean>();
    let deleted = 0;
    for (const [path] of [...state.below(Key.has.below(node))]) {
      const [tenant = "", namespace] = path.split("/");
      if (namespace === undefined) continue;
      if (!logs.knows(tenant, namespace) && state.text(Key.ns(tenant, namespace)) === null) {
        // The copy still exists if this node was down at the deletion.
        await host.forget(tenant, namespace);
        await write([{ remove: Key.has(node, tenant, namespace) }]);
        deleted++;
      } else if (moved.getOrInsertComputed(tenant, () => this.#hasMoved(tenant)) && (await this.delete(tenant, namespace))) {
        logger.info({ tenant, namespace }, "this node is no longer a replica of the namespace: its copy is deleted");
        // The members may have changed meanwhile.
        moved.clear();
        deleted++;
      }
      if (deleted === DELETED_PER_ROUND) return;
    }
  }

  /** An owner needs all namespaces and the keys, so a former replica keeps everything until its successors have everything. */
  #hasMoved(tenant: string): boolean {
    const { node, state, logs, replicasOf } = this.#options;
    const replicas = replicasOf(tenant);
    if (replicas.includes(node) || (state.text(Key.owner(tenant)) ?? node) === node) return false;
    // A move that is undone needs this copy.
    if (state.text(Key.moving(tenant)) !== null) return false;
    const namespaces = logs.namespaces(tenant);
    return replicas.every((replica) => canOwnIntact(state, replica, tenant, namespaces));
  }

  /** Deletes a surplus copy. Returns false if the copy must stay: this node owns the tenant, or would count as complete without it. */
  async delete(tenant: string, namespace: string): Promise<boolean> {
    const { node, state, logs, host, write } = this.#options;
    const mark = state.text(Key.ns(tenant, namespace));
    const isSame = (): boolean => state.text(Key.ns(tenant, namespace)) === mark;
    if (baseOf(state, tenant, namespace) === 0 || logs.isOwned(tenant)) return false;
    // Update etcd first: it must never list a copy that does not exist.
    await write([{ remove: Key.has(node, tenant, namespace) }]);
    if (!isSame() || !logs.abandon(tenant, namespace)) return false;
    await host.forget(tenant, namespace).finally(() => {
      // Last, because closing the database records its newest delta again.
      if (isSame()) logs.replaced(tenant, namespace, 0);
    });
    return true;
  }
}
