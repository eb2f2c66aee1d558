/** The fabric of one connection, be it a session's or a chunk server's. The caller authorizes each transfer as it does one over TLS. */
import { NodeError } from "#common/protocol/errors.ts";
import type { RequestOf, ResponseOf } from "#common/protocol/messages.ts";
import type { RdmaPeer } from "./rdma-peer.ts";
import type { RdmaService } from "./rdma-service.ts";

/** A process's fabrics, as its connections use them. */
export type Fabrics = Pick<RdmaService, "offers" | "open">;

export class ConnectionFabric {
  #peer: RdmaPeer | null = null;
  #isClosed = false;

  /** The client's registered memory. @throws NodeError "fabric" */
  get peer(): RdmaPeer {
    if (this.#peer === null) throw new NodeError("fabric", "RDMA is not set up on this connection; send rdmaOpen first");
    return this.#peer;
  }

  /** Replaces the client's registered memory. @throws NodeError "fabric" */
  async open(fabrics: Fabrics | null, request: RequestOf<"rdmaOpen">, tenant: string): Promise<ResponseOf<"rdmaOpen">> {
    if (fabrics === null) throw new NodeError("fabric", "this node uses no fabric");
    // First, so that a client which keeps its endpoint gets a new connection of the provider.
    this.#replace(null);
    const { peer, name } = await fabrics.open(request, tenant);
    if (this.#isClosed) peer.close();
    else this.#replace(peer);
    return { name };
  }

  #replace(peer: RdmaPeer | null): void {
    this.#peer?.close();
    this.#peer = peer;
  }

  close(): void {
    this.#isClosed = true;
    this.#replace(null);
  }
}
