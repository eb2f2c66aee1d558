/** The node's own listener. A connection from another node of the cluster is handed to the member's peers. */

import type { Logger } from "#common/log.ts";
import { NodeError } from "#common/protocol/errors.ts";
import { serveFrames } from "#common/transport/rpc-server/frame-server.ts";
import type { Connection } from "#common/transport/transport.ts";
import type { AdmissionControl } from "../admission.ts";
import { ClientListener, type ListenerParts } from "../client-listener.ts";
import { ClientConnection } from "./client-connection.ts";
import type { NodeServices } from "./node-services.ts";

type ListeningNode = NodeServices & {
  readonly admission: AdmissionControl;
};

export class NodeListener extends ClientListener<ClientConnection> {
  readonly #node: ListeningNode;
  readonly #logger: Logger;

  constructor(
    node: ListeningNode,
    { transport, host, logger }: Pick<ListenerParts, "transport" | "host" | "logger">,
    stopping: AbortSignal,
  ) {
    const hasBacklog = (): boolean => node.scheduler.hasBacklog;
    super({ transport, host, logger, admission: node.admission, audit: node.audit, stopping, hasBacklog }, (connection) =>
      this.#accept(connection),
    );
    this.#node = node;
    this.#logger = logger;
  }

  #accept(connection: Connection): void {
    const node = this.#node;
    const peer = node.member.peers.accept(connection, node.version);
    if (peer !== null) {
      const frames = serveFrames(connection, peer, this.#logger);
      peer.attach(frames);
      return;
    }
    const { serial } = connection.peer;
    const { role, who } = this.identify(connection, node.cluster, node.grants);
    const refusal = role instanceof NodeError ? null : node.revocationCheck.refusalOf(connection.peer);
    if (refusal !== null) node.admission.logRejection(connection.remoteAddress, `its certificate ${serial.toLowerCase()} was revoked`);
    this.serve(connection, new ClientConnection(node, refusal === null ? role : new NodeError("not_authorized", refusal), who));
  }

  enforceRevocations(): void {
    this.closeRevoked((peer) => this.#node.revocationCheck.refusalOf(peer) !== null);
  }

  /** Tells every client that the cluster's membership or the chunk servers have changed. */
  announceMembers(): void {
    for (const client of this.handlers) client.announceMembers();
  }

  /** Lets every client sync before the node stops. Resolves within `timeoutMs`. */
  async announceStop(timeoutMs: number): Promise<void> {
    await Promise.all(this.handlers.map((client) => client.announceStop(timeoutMs)));
  }

  closeTenant(tenant: string, reason: string): void {
    for (const client of this.handlers) client.closeIfOf(tenant, reason);
  }
}
