/** This node's connections to other nodes (peer-links.ts), and theirs to it (peer-connection.ts). */
import { KeyedSerial } from "#common/async/serial.ts";
import { NodeError } from "#common/protocol/errors.ts";
import type { Connection, TlsIdentity } from "#common/transport/transport.ts";
import type { ChunkHost, Peers } from "../member.ts";
import type { ClusterKeys } from "./cluster-keys.ts";
import { type ClientPeerServices, PeerConnection, type PeerServices } from "./peer-connection.ts";
import { PeerLinks } from "./peer-links.ts";
import type { ShardLogs } from "./shard-logs.ts";

export interface ClusterPeersOptions extends Pick<PeerServices, "cluster" | "directory"> {
  readonly keys: ClusterKeys;
  readonly logs: ShardLogs;
  readonly host: Pick<PeerServices, "copy" | "hold">;
  /** Called for each accepted connection that is not a node's. */
  readonly onClient: () => void;
}

export class ClusterPeers implements Peers {
  readonly #options: ClusterPeersOptions;
  readonly #links = new PeerLinks(() => this.identity);
  readonly #copyQueue = new KeyedSerial();
  #tls: TlsIdentity | null = null;
  #chunkHost: ChunkHost | null = null;
  #clientHost: ClientPeerServices | null = null;
  readonly #holds = new Set<() => void>();
  #stopped = false;

  readonly call: Peers["call"] = (address, op, request) => this.#links.call(address, op, request);

  constructor(options: ClusterPeersOptions) {
    this.#options = options;
  }

  useIdentity(tls: TlsIdentity): void {
    this.#tls = tls;
  }

  get identity(): TlsIdentity {
    if (this.#tls === null) throw new Error("the node has not started");
    return this.#tls;
  }

  serveChunks(host: ChunkHost): void {
    this.#chunkHost = host;
  }

  serveClients(host: ClientPeerServices): void {
    this.#clientHost = host;
  }

  /** See ChunkHost.changed. */
  tenantChanged(tenant: string): void {
    this.#chunkHost?.changed(tenant);
  }

  accept(connection: Connection, version: string): PeerConnection | null {
    const { cluster, directory, keys, logs, host, onClient } = this.#options;
    if (!connection.peer.sanUris.some((uri) => uri.startsWith(`spiffe://${cluster}/node/`))) {
      onClient();
      return null;
    }
    return new PeerConnection({
      cluster,
      version,
      instance: keys.instance,
      directory,
      copyQueue: this.#copyQueue,
      chunks: () => (this.#stopped ? null : this.#chunkHost),
      clients: () => (this.#stopped ? null : this.#clientHost),
      keys: (tenant) => keys.keysHere(tenant),
      acceptOffer: (offer) => keys.acceptOffer(offer.tenant, offer.keys),
      copy: async (tenant, namespace, path) => {
        // The owner would create it by opening it.
        if (!logs.namespaces(tenant).includes(namespace)) throw new NodeError("not_found", `no namespace ${namespace}`);
        return await host.copy(tenant, namespace, path);
      },
      hold: (onBroken) => this.#hold(onBroken),
    });
  }

  /** Whether a backup, a verification or a replica is reading copies from this node. */
  get isCopying(): boolean {
    return this.#holds.size > 0;
  }

  #hold(onBroken: () => void): () => void {
    const release = this.#options.host.hold(onBroken);
    this.#holds.add(release);
    return () => {
      this.#holds.delete(release);
      release();
    };
  }

  stop(): void {
    this.#stopped = true;
    this.#links.close();
  }
}
