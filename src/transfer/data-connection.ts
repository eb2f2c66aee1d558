/** A thread's own connection for chunks, and its choice of route for each. */

import { messageOf } from "../message-of.ts";
import { findEventLoopFd } from "../process/system/event-loop-fd.ts";
import { backoffMs } from "../transport/backoff.ts";
import { NodeClient, type NodeClientOptions } from "../transport/rpc-client/node-client.ts";
import type { TlsIdentity } from "../transport/transport.ts";
import type { ChunkNode } from "./chunk-node.ts";
import { OtherNodes } from "./other-nodes.ts";
import { RdmaPath, type RdmaSettings } from "./rdma-path.ts";
import type { TransferCounts } from "./transfer-counts.ts";

/** How a Worker reaches the storage nodes: plain data, for structured clone. */
export type NodeSettings = Pick<
  NodeClientOptions,
  "addrs" | "tls" | "sessionId" | "clientVersion" | "requestTimeoutMs" | "connectTimeoutMs" | "knownStore" | "awaitsRenewal"
> & {
  /** The fabrics for chunk bodies. null: they go with their requests over TLS. */
  readonly rdma: RdmaSettings | null;
};

/** Smaller chunks are not worth the second round trip, which confirms them with the owner. */
const PUT_ELSEWHERE_MIN_BYTES = 256 * 1024;

/** Routes chunks over the fabric if there is one, else through other nodes, and falls back to TLS to the owner. */
function chunkNodeOf(client: NodeClient, rdma: RdmaPath | null, others: OtherNodes, counts: TransferCounts): ChunkNode {
  const putElsewhere = async (id: Uint8Array, sealed: Uint8Array, deadlineMs: number): Promise<Uint8Array | null> => {
    const timeoutMs = firstTryMs(deadlineMs - performance.now());
    const put = await others.request(id, true, (other, signal) => other.call("chunkPut", { id }, { body: [sealed], timeoutMs, signal }));
    // A copy, because a view would take its whole frame to the main thread.
    return put === null ? null : Uint8Array.from(put.response.receipt);
  };
  return {
    beginMac: (bytes) => rdma?.beginMac(bytes) ?? null,
    async put(id, sealed, timeoutMs, mac, target) {
      const deadlineMs = performance.now() + timeoutMs;
      if (rdma !== null && (await rdma.put(id, sealed, firstTryMs(timeoutMs), mac))) return null;
      const goesElsewhere = rdma === null && target === "any" && sealed.length >= PUT_ELSEWHERE_MIN_BYTES;
      const receipt = goesElsewhere ? await putElsewhere(id, sealed, deadlineMs) : null;
      if (receipt !== null) {
        counts.byOtherNode(sealed.length);
        return receipt;
      }
      await client.call("chunkPut", { id }, { body: [sealed], timeoutMs: deadlineMs - performance.now() });
      counts.byTls(sealed.length);
      return null;
    },
    async get(id, offset, into, timeoutMs) {
      const deadlineMs = performance.now() + timeoutMs;
      const placedBytes = rdma === null ? null : await rdma.get(id, offset, into, firstTryMs(timeoutMs));
      if (placedBytes !== null) return placedBytes;
      const request = { id, offset, length: into.length };
      if (rdma === null) {
        const first = { bodyInto: into, timeoutMs: firstTryMs(timeoutMs) };
        const got = await others.request(id, false, (other, signal) => other.call("chunkGet", request, { ...first, signal }));
        if (got !== null) {
          counts.byOtherNode(into.length);
          return got.response.totalBytes;
        }
      }
      const { response } = await client.call("chunkGet", request, { bodyInto: into, timeoutMs: deadlineMs - performance.now() });
      counts.byTls(into.length);
      return response.totalBytes;
    },
  };
}

/** Leaves half the time for the fallback to the owner over TLS. */
function firstTryMs(timeoutMs: number): number {
  return timeoutMs / 2;
}

/** Reconnects until it is closed. Requests wait meanwhile, up to their deadlines. */
export class DataConnection {
  readonly client: NodeClient;
  readonly node: ChunkNode;
  readonly rdma: RdmaPath | null;
  readonly #others: OtherNodes;
  readonly #onFailure: (message: string) => void;
  #attempt = 0;
  #closed = false;

  /** @param onFailure logs each failed first connection, and changes of the fabric's state */
  constructor({ rdma, ...settings }: NodeSettings, counts: TransferCounts, onFailure: (message: string) => void) {
    this.client = new NodeClient({
      ...settings,
      role: "data",
      onState: (state) => {
        if (state === "connected") this.rdma?.connected();
        else this.rdma?.disconnected();
      },
      onMembers: () => this.#others.setMembers(this.client.members),
    });
    this.rdma = rdma === null ? null : new RdmaPath(this.client, rdma, findEventLoopFd(), onFailure, counts);
    this.#others = new OtherNodes(settings, counts, onFailure);
    this.node = chunkNodeOf(this.client, this.rdma, this.#others, counts);
    this.#onFailure = onFailure;
    this.#connect();
  }

  #connect(): void {
    this.client.connect().catch((error: unknown) => {
      if (this.#closed) return;
      this.#onFailure(messageOf(error));
      setTimeout(
        () => {
          if (!this.#closed) this.#connect();
        },
        backoffMs(this.#attempt++),
      );
    });
  }

  /** The fabric's path belongs to the connection, and is opened again with it. */
  useIdentity(tls: TlsIdentity): void {
    this.client.useIdentity(tls);
    this.#others.useIdentity(tls);
  }

  async close(): Promise<void> {
    this.#closed = true;
    await Promise.all([this.client.close(), this.#others.close()]);
    await this.rdma?.close();
  }
}
