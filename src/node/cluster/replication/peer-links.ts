/** Connections to other nodes that stay open, for short and frequent requests. */

import { discard } from "#common/discard.ts";
import { NodeError, TransportError } from "#common/protocol/errors.ts";
import type { RequestOf, ResponseOf } from "#common/protocol/messages.ts";
import type { ClientRequestOp, NodeClient } from "#common/transport/rpc-client/node-client.ts";
import type { TlsIdentity } from "#common/transport/transport.ts";
import { openPeer } from "./peers.ts";

/** A client's transfer waits meanwhile, and then still has time to turn to the owner. */
const REQUEST_TIMEOUT_MS = 3_000;
/** After a timeout, requests to that node fail at once for this long. */
const SKIP_MS = 5_000;

export class PeerLinks {
  readonly #identity: () => TlsIdentity;
  /** The connections to other nodes, by address. */
  readonly #links = new Map<string, Promise<NodeClient>>();
  readonly #skipUntilMs = new Map<string, number>();
  readonly #skipMs: number;
  #isClosed = false;

  constructor(identity: () => TlsIdentity, skipMs: number = SKIP_MS) {
    this.#identity = identity;
    this.#skipMs = skipMs;
  }

  /** @throws TransportError, NodeError */
  async call<O extends ClientRequestOp>(address: string, op: O, request: RequestOf<O>): Promise<ResponseOf<O>> {
    if (this.#isClosed || performance.now() < (this.#skipUntilMs.get(address) ?? 0))
      throw new TransportError("unreachable", `node ${address} does not respond`);
    const link = this.#linkTo(address);
    try {
      return (await (await link).call(op, request, { timeoutMs: REQUEST_TIMEOUT_MS })).response;
    } catch (error) {
      if (!(error instanceof NodeError)) this.#drop(address, link);
      if (error instanceof TransportError && error.kind !== "closed") this.#skipUntilMs.set(address, performance.now() + this.#skipMs);
      throw error;
    }
  }

  #linkTo(address: string): Promise<NodeClient> {
    const link: Promise<NodeClient> = this.#links.get(address) ?? openPeer(address, this.#identity(), () => this.#drop(address, link));
    this.#links.set(address, link);
    return link;
  }

  #drop(address: string, link: Promise<NodeClient>): void {
    if (this.#links.get(address) === link) this.#links.delete(address);
    link.then((peer) => peer.abandon(), discard);
  }

  close(): void {
    this.#isClosed = true;
    for (const [address, link] of this.#links) this.#drop(address, link);
  }
}
