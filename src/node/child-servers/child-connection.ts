/** A client's connection to a chunk server in a child process, which has no list of revocations: it asks the node at hello. */
import type { MaybePromise } from "../../maybe-promise.ts";
import { NodeError } from "../../protocol/errors.ts";
import type { RequestOf } from "../../protocol/messages.ts";
import type { ClientOpName, Reply } from "../../transport/rpc-server/frame-server.ts";
import type { Connection } from "../../transport/transport.ts";
import type { AuditedPeer } from "../audit/audit-log.ts";
import { describeRequest } from "../audit/audited-requests.ts";
import { ChunkConnection, type ChunkServices } from "../chunk-server/chunk-connection.ts";
import type { PeerRole } from "../rpc/authorization.ts";
import type { Calls } from "./channel.ts";
import type { NodeCalls, ServerCalls } from "./messages.ts";

export class ChildConnection extends ChunkConnection {
  /** null: the certificate names no tenant. */
  readonly role: PeerRole | null;
  readonly #node: Calls<NodeCalls, ServerCalls>;
  readonly #connection: Connection;
  readonly #who: AuditedPeer;
  #isRevoked: Promise<boolean> | null = null;

  constructor(
    services: ChunkServices,
    node: Calls<NodeCalls, ServerCalls>,
    connection: Connection,
    role: PeerRole | NodeError,
    who: AuditedPeer,
  ) {
    super(services, role, who);
    this.role = role instanceof NodeError ? null : role;
    this.#node = node;
    this.#connection = connection;
    this.#who = who;
  }

  override handle<O extends ClientOpName>(op: O, request: RequestOf<O>, body: Uint8Array): MaybePromise<Reply<O>> {
    if (op !== "hello") return super.handle(op, request, body);
    this.#isRevoked ??= this.#node.call("watchPeer", this.#connection.peer.serial);
    return this.#isRevoked.then((isRevoked) => {
      if (!isRevoked) return super.handle(op, request, body);
      const refusal = new NodeError("not_authorized", "the certificate was revoked");
      this.#node.tell("audit", { who: this.#who, from: this.#connection.remoteAddress, ...describeRequest(op, request, refusal) });
      throw refusal;
    });
  }

  override onClose(): void {
    super.onClose();
    if (this.#isRevoked !== null) this.#node.tell("unwatchPeer", this.#connection.peer.serial);
  }
}
