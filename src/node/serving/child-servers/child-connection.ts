/** A client's connection to a chunk server in a child process, which has no list of revocations: it asks the node at hello. */
import type { MaybePromise } from "#common/async/maybe-promise.ts";
import type { OperationTimes } from "#common/metrics/operation-times.ts";
import { NodeError } from "#common/protocol/errors.ts";
import type { RequestOf } from "#common/protocol/messages.ts";
import type { ClientOpName, Reply } from "#common/transport/rpc-server/frame-server.ts";
import type { Connection } from "#common/transport/transport.ts";
import type { AuditedPeer } from "#node/access/audit-log.ts";
import { describeRequest } from "#node/access/audited-requests.ts";
import type { PeerRole } from "#node/access/authorization.ts";
import { ChunkConnection, type ChunkServices } from "../chunk-server/chunk-connection.ts";
import type { Calls } from "./channel.ts";
import type { NodeCalls, ServerCalls } from "./messages.ts";

export interface ChildServices extends ChunkServices {
  readonly node: Calls<NodeCalls, ServerCalls>;
  readonly times: OperationTimes<ClientOpName>;
}

export class ChildConnection extends ChunkConnection {
  /** The peer's role, or null if the certificate names no tenant. */
  readonly role: PeerRole | null;
  readonly #services: ChildServices;
  readonly #connection: Connection;
  readonly #who: AuditedPeer;
  #isRevoked: Promise<boolean> | null = null;

  constructor(services: ChildServices, connection: Connection, role: PeerRole | NodeError, who: AuditedPeer) {
    super(services, role, who);
    this.role = role instanceof NodeError ? null : role;
    this.#services = services;
    this.#connection = connection;
    this.#who = who;
  }

  override handle<O extends ClientOpName>(op: O, request: RequestOf<O>, body: Uint8Array): MaybePromise<Reply<O>> {
    if (op !== "hello") return super.handle(op, request, body);
    const { node, audit } = this.#services;
    this.#isRevoked ??= node.call("watchPeer", this.#connection.peer);
    return this.#isRevoked.then((isRevoked) => {
      if (!isRevoked) return super.handle(op, request, body);
      const refusal = new NodeError("not_authorized", "the certificate was revoked");
      audit.write({ who: this.#who, from: this.#connection.remoteAddress, ...describeRequest(op, request, refusal) });
      throw refusal;
    });
  }

  override onResponded(op: ClientOpName, ms: number, error: string | null, receivedBytes: number, sentBytes: number): void {
    super.onResponded(op, ms, error, receivedBytes, sentBytes);
    if (this.hasGreeted) this.#services.times.of(op).ended(ms, error, receivedBytes + sentBytes);
  }

  override onClose(): void {
    super.onClose();
    if (this.#isRevoked !== null) this.#services.node.tell("unwatchPeer", this.#connection.peer.serial);
  }
}
