/** Ranks a tenant's replicas by rendezvous hashing, so that adding or removing a node moves only that node's tenants. */
import { Key } from "../layout/key-layout.ts";
import type { ClusterState } from "./cluster-state.ts";

function weight(tenant: string, node: string): bigint {
  return Bun.hash.xxHash64(`${tenant}/${node}`);
}

/** The nodes in the tenant's order of preference. */
export function ranked(tenant: string, nodes: Iterable<string>): string[] {
  const weights = [...nodes].map((node) => ({ node, weight: weight(tenant, node) }));
  return weights
    .sort((a, b) => (a.weight === b.weight ? (a.node < b.node ? -1 : 1) : a.weight > b.weight ? -1 : 1))
    .map(({ node }) => node);
}

/** `count` of the members. If all of those are drained, one more takes the tenant, which could otherwise never leave them. */
export function replicasAmong(state: Pick<ClusterState, "text">, tenant: string, members: Iterable<string>, count: number): string[] {
  const order = ranked(tenant, members);
  const firstUndrained = order.findIndex((node) => state.text(Key.drain(node)) === null);
  return order.filter((_, rank) => rank < count || rank === firstUndrained);
}

/** Remembers each tenant's replicas, because finding them takes a pass over all keys of the cluster. */
export class Placement {
  readonly #state: Pick<ClusterState, "text" | "below">;
  readonly #replicaCount: number;
  readonly #replicas = new Map<string, readonly string[]>();

  constructor(state: Pick<ClusterState, "text" | "below">, replicaCount: number) {
    this.#state = state;
    this.#replicaCount = replicaCount;
  }

  /** The tenant's replicas, whether they are live or not. */
  replicasOf(tenant: string): string[] {
    const replicas = this.#replicas.getOrInsertComputed(tenant, () => {
      const members = [...this.#state.below(Key.member.below())].map(([node]) => node);
      return replicasAmong(this.#state, tenant, members, this.#replicaCount);
    });
    return [...replicas];
  }

  membersChanged(): void {
    this.#replicas.clear();
  }
}
