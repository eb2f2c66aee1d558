/** The cluster's live nodes and their chunk servers, as this node has last heard of them. It tells the clients when they change. */
import type { ChunkServer, Member as ListedMember } from "#common/protocol/messages.ts";
import { Key } from "../layout/key-layout.ts";
import type { Nodes, TenantRoute } from "../member.ts";
import type { ClusterState } from "./cluster-state.ts";
import { chunkServerAddresses } from "./published-servers.ts";

/** Membership changes within this time are announced to clients together. */
const ANNOUNCE_DELAY_MS = 200;

export interface LiveNodesOptions {
  readonly node: string;
  readonly state: ClusterState;
  readonly replicasOf: (tenant: string) => string[];
  readonly address: () => string;
  /** Whether this node has started, and has not begun to stop. */
  readonly isRunning: () => boolean;
  readonly announce: () => void;
}

export class LiveNodes implements Nodes {
  readonly #options: LiveNodesOptions;
  /** The chunk servers' addresses, or null until a client asks. */
  #serverAddresses: string[] | null = null;
  #announceTimer: ReturnType<typeof setTimeout> | null = null;

  constructor(options: LiveNodesOptions) {
    this.#options = options;
  }

  get #all(): [node: string, address: string][] {
    return [...this.#options.state.below(Key.node.below())];
  }

  get count(): number {
    return this.addresses.length;
  }

  get address(): string {
    return this.#options.address();
  }

  get addresses(): string[] {
    return [...new Set([this.address, ...this.#all.map(([, address]) => address)])];
  }

  get chunkServers(): ChunkServer[] {
    this.#serverAddresses ??= chunkServerAddresses(this.#options.state);
    return this.#serverAddresses.map((address) => ({ address, takesUploads: true }));
  }

  /** The first live node does the cluster-wide work. While none is live, every starting node does. */
  get isFirst(): boolean {
    const [first = this.#options.node] = this.#all.map(([node]) => node).sort();
    return first === this.#options.node;
  }

  members(tenant: string): ListedMember[] {
    const { state, replicasOf } = this.#options;
    const owner = state.text(Key.owner(tenant));
    const replicas = replicasOf(tenant);
    return this.#all.map(([node, address]) => ({
      address,
      role: node === owner ? "owner" : replicas.includes(node) ? "replica" : "other",
      fabrics: (state.text(Key.fabrics(node)) ?? "").split(" ").filter((name) => name !== ""),
    }));
  }

  routeOf(tenant: string): TenantRoute {
    const { node: self, state, replicasOf } = this.#options;
    const owner = state.text(Key.owner(tenant));
    const addressOf = (node: string | null): string | null => (node === null || node === self ? null : state.text(Key.node(node)));
    const replicas = replicasOf(tenant).flatMap((node) => (node === owner ? [] : (addressOf(node) ?? [])));
    return { owner: addressOf(owner), replicas, epoch: state.modRevision(Key.owner(tenant)) };
  }

  /** A key of this kind has changed. */
  changed(kind: string | undefined): void {
    if (kind === Key.owner.kind || kind === Key.node.kind) this.#announce();
    if (kind === Key.node.kind || kind === Key.servers.kind || kind === Key.health.kind) this.#serversChanged();
  }

  /** A server that only restarts is no news. */
  #serversChanged(): void {
    const before = this.#serverAddresses;
    if (before === null) return;
    this.#serverAddresses = chunkServerAddresses(this.#options.state);
    if (!Bun.deepEquals(before, this.#serverAddresses)) this.#announce();
  }

  #announce(): void {
    const { isRunning, announce } = this.#options;
    if (!isRunning()) return;
    this.#announceTimer ??= setTimeout(() => {
      this.#announceTimer = null;
      if (isRunning()) announce();
    }, ANNOUNCE_DELAY_MS);
  }
}
