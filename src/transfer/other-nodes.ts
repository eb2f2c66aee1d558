/**
 * Spreads chunk transfers over a cluster's nodes by rendezvous hashing of the chunk id, so that they share the load and each caches
 * different chunks. A failed, slow or disconnected node is skipped for a while, and the tenant's owner serves its chunks.
 */

import { messageOf } from "../message-of.ts";
import { NodeError, TransportError } from "../protocol/errors.ts";
import { NodeClient, type NodeClientOptions } from "../transport/rpc-client/node-client.ts";
import type { TlsIdentity } from "../transport/transport.ts";
import type { TransferCounts } from "./transfer-counts.ts";

/** Each node costs one connection in each Worker. */
const NODES_MAX = 16;
/** How long to skip a failed node, and how long to skip puts to one that refuses them for a tenant with a quota. */
const SKIP_MS = 10_000;
const REFUSED_MS = 60_000;

export type OtherNodeSettings = Omit<NodeClientOptions, "addrs" | "role" | "onState">;

interface OtherNode {
  readonly addr: string;
  /** Its seed for hashing chunk ids. */
  readonly seed: bigint;
  /** null until first use. */
  client: NodeClient | null;
  /** Aborted when the connection is lost, so that requests in flight fall back at once. */
  link: AbortController;
  skipUntilMs: number;
  refusesPutsUntilMs: number;
}

export class OtherNodes {
  #settings: OtherNodeSettings;
  readonly #counts: TransferCounts;
  readonly #log: (message: string) => void;
  #own = "";
  #nodes: OtherNode[] = [];

  /** `log` is called when a node is skipped. */
  constructor(settings: OtherNodeSettings, counts: TransferCounts, log: (message: string) => void) {
    this.#settings = settings;
    this.#counts = counts;
    this.#log = log;
  }

  /** Sets the addresses of all nodes, the tenant's owner first. */
  setMembers(members: readonly string[]): void {
    this.#own = members[0] ?? "";
    const session = this.#settings.sessionId;
    // In a large cluster, each mount picks a different subset.
    const rank = (addr: string): bigint => Bun.hash.xxHash64(session, Bun.hash.xxHash64(addr));
    const addrs = [...new Set([...members.slice(0, 1), ...members.toSorted((a, b) => (rank(a) < rank(b) ? -1 : 1))])].slice(0, NODES_MAX);
    for (const gone of this.#nodes.filter(({ addr }) => !addrs.includes(addr))) gone.client?.abandon();
    this.#nodes = addrs.map((addr) => this.#nodes.find((node) => node.addr === addr) ?? newNode(addr));
  }

  useIdentity(tls: TlsIdentity): void {
    this.#settings = { ...this.#settings, tls };
    for (const { client } of this.#nodes) client?.useIdentity(tls);
  }

  /** Sends a request to the chunk's node. Returns null if the caller must use the owner instead. */
  async request<T>(id: Uint8Array, isPut: boolean, send: (client: NodeClient, signal: AbortSignal) => Promise<T>): Promise<T | null> {
    const node = this.#nodeOf(id);
    if (node === null || node.addr === this.#own) return null;
    const now = performance.now();
    const client = node.client ?? this.#connect(node);
    if (client.connected && now >= node.skipUntilMs && !(isPut && now < node.refusesPutsUntilMs)) {
      try {
        return await send(client, node.link.signal);
      } catch (error) {
        this.#failed(node, isPut, error);
      }
    }
    this.#counts.wentRound();
    return null;
  }

  /** The node with the highest hash. */
  #nodeOf(id: Uint8Array): OtherNode | null {
    let best: OtherNode | null = null;
    let greatest = -1n;
    for (const node of this.#nodes) {
      const hash = Bun.hash.xxHash64(id, node.seed);
      if (hash > greatest) [best, greatest] = [node, hash];
    }
    return best;
  }

  #connect(node: OtherNode): NodeClient {
    const client = new NodeClient({
      ...this.#settings,
      addrs: [node.addr],
      role: "chunks",
      onState: (state) => {
        if (state === "connected") node.link = new AbortController();
        else node.link.abort();
      },
    });
    node.client = client;
    client.connect().catch(() => client.connectLater());
    return client;
  }

  #failed(node: OtherNode, isPut: boolean, error: unknown): void {
    // A chunk that was stored a moment ago may not be known there yet.
    if (error instanceof NodeError && error.code === "not_found") return;
    if (isPut && error instanceof NodeError && error.code === "over_quota") {
      node.refusesPutsUntilMs = performance.now() + REFUSED_MS;
      return;
    }
    const now = performance.now();
    // Log only the first of several concurrent failures.
    if (now >= node.skipUntilMs && !(error instanceof TransportError && error.kind === "closed")) {
      this.#log(`storage node ${node.addr} is skipped for ${SKIP_MS / 1_000} s: ${messageOf(error)}`);
    }
    node.skipUntilMs = now + SKIP_MS;
  }

  async close(): Promise<void> {
    await Promise.all(this.#nodes.map(({ client }) => client?.close()));
  }
}

function newNode(addr: string): OtherNode {
  const none = { skipUntilMs: 0, refusesPutsUntilMs: 0 };
  return { addr, seed: Bun.hash.xxHash64(addr), client: null, link: new AbortController(), ...none };
}
