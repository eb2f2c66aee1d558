/** The node's listening socket and its client connections. A connection from another node of the cluster is handed to ClusterMember. */
import type { RevokedList } from "../../pki/revoked.ts";
import { NodeError } from "../../protocol/errors.ts";
import { type FrameSession, serveFrames } from "../../transport/rpc-server/frame-server.ts";
import type { Connection, Listener, TlsIdentity, Transport } from "../../transport/transport.ts";
import type { AuditedPeer } from "../audit/audit-log.ts";
import type { ClusterMember } from "../cluster/cluster-member.ts";
import type { NodeLogger } from "../logger.ts";
import type { AdmissionControl } from "./admission.ts";
import { auditedPeer, type PeerRole, roleOfPeer } from "./authorization.ts";
import { ClientConnection } from "./client-connection.ts";
import type { NodeServices } from "./node-services.ts";

/** Retries binding the node's port for a minute. */
const RELISTEN_TRIES_MAX = 300;
const RELISTEN_PAUSE_MS = 200;

interface ListenerOptions {
  readonly transport: Transport;
  readonly host: string;
  readonly port: number;
  readonly logger: NodeLogger;
}

type ListeningNode = NodeServices & { readonly admission: AdmissionControl; readonly member: Pick<ClusterMember, "peer"> | null };

export class NodeListener {
  readonly #node: ListeningNode;
  readonly #options: ListenerOptions;
  readonly #logger: NodeLogger;
  readonly #revoked: RevokedList;
  readonly #stopping: AbortSignal;
  readonly #connections = new Set<FrameSession>();
  readonly #clients = new Set<ClientConnection>();
  #listener: Listener | null = null;

  constructor(node: ListeningNode, options: ListenerOptions, revoked: RevokedList, stopping: AbortSignal) {
    this.#node = node;
    this.#options = options;
    this.#logger = options.logger;
    this.#revoked = revoked;
    this.#stopping = stopping;
  }

  /** The listening HOST:PORT. */
  get address(): string {
    const host = this.#listener?.host ?? "";
    return `${host.includes(":") ? `[${host}]` : host}:${this.port}`;
  }

  get port(): number {
    return this.#listener?.port ?? 0;
  }

  get connectionCount(): number {
    return this.#connections.size;
  }

  /** Requests in flight on all client connections. */
  get inFlight(): number {
    return [...this.#connections].reduce((sum, { inFlight }) => sum + inFlight, 0);
  }

  /** Replaces any previous listener, on the same port. */
  async listen(tls: TlsIdentity): Promise<void> {
    const { transport, host, port } = this.#options;
    this.#node.grants.trustedCa = tls.ca;
    const before = this.#listener;
    const where = before === null ? { host, port } : { host: before.host, port: before.port };
    before?.close();
    const listen = () =>
      transport.listen(
        {
          ...where,
          tls,
          onRejected: (remoteAddress, reason, serial) => {
            this.#node.admission.logRejection(remoteAddress, serial === undefined ? reason : `${reason} (serial ${serial})`);
            const who = serial === undefined ? ({ role: "unknown" } as const) : ({ role: "unknown", serial } as const);
            this.#node.audit.write({ who, from: remoteAddress, action: "connect", outcome: "refused", reason });
          },
          refusal: (remoteAddress) => this.#node.admission.refusal(remoteAddress),
          onLeft: (remoteAddress) => this.#node.admission.left(remoteAddress),
        },
        (connection) => this.#accept(connection),
      );
    // Another process may hold the port briefly. That must not leave a running node without a listener.
    for (let tries = 1; ; tries++) {
      try {
        this.#listener = await listen();
        return;
      } catch (error) {
        if (before === null || tries === RELISTEN_TRIES_MAX || this.#stopping.aborted) throw error;
        await Bun.sleep(RELISTEN_PAUSE_MS);
      }
    }
  }

  #accept(connection: Connection): void {
    const peer = this.#node.member?.peer(connection, this.#node.version) ?? null;
    if (peer !== null) {
      const frames = serveFrames(connection, peer, this.#logger);
      peer.attach(frames);
      return;
    }
    const { role, who } = this.#roleOf(connection);
    const handler = new ClientConnection(this.#node, role, who);
    let cancelHelloTimeout = (): void => {};
    const frames: FrameSession = serveFrames(
      connection,
      {
        reuseBodies: true,
        isUnauthenticated: true,
        handle: (op, request, body, requestId) => handler.handle(op, request, body, requestId),
        onResponded: (op, ms, error, received, sent) => handler.onResponded(op, ms, error, received, sent),
        onClose: (reason) => {
          this.#connections.delete(frames);
          this.#clients.delete(handler);
          cancelHelloTimeout();
          handler.onClose();
          this.#logger.debug({ remoteAddress: connection.remoteAddress, reason }, "connection closed");
        },
      },
      this.#logger,
    );
    handler.attach(frames);
    cancelHelloTimeout = this.#node.admission.expectHello(
      () => handler.hasGreeted,
      (reason) => {
        this.#node.admission.logRejection(connection.remoteAddress, reason);
        frames.close(reason);
      },
    );
    this.#connections.add(frames);
    this.#clients.add(handler);
  }

  /** A rejected peer stays connected, and gets the returned error in response to its hello. */
  #roleOf({ peer, remoteAddress }: Connection): { role: PeerRole | NodeError; who: AuditedPeer } {
    let role: PeerRole | NodeError;
    let who: AuditedPeer = { role: "unknown", serial: peer.serial.toLowerCase() };
    try {
      role = roleOfPeer(peer, this.#node.cluster, this.#node.grants);
      who = auditedPeer(peer, role);
      if (this.#revoked.has(peer.serial)) {
        this.#node.admission.logRejection(remoteAddress, `its certificate ${peer.serial.toLowerCase()} was revoked`);
        role = new NodeError("not_authorized", "the certificate was revoked");
      }
    } catch (error) {
      role = error instanceof NodeError ? error : new NodeError("not_authorized");
      this.#node.admission.logRejection(remoteAddress, `its certificate ${peer.serial} names no tenant`);
    }
    return { role, who };
  }

  /** Tells every client that the cluster's membership has changed. */
  announceMembers(): void {
    for (const client of this.#clients) client.announceMembers();
  }

  closeTenant(tenant: string, reason: string): void {
    for (const client of [...this.#clients]) client.closeIfOf(tenant, reason);
  }

  closeEndedGrants(): void {
    for (const client of [...this.#clients]) client.closeIfEnded();
  }

  /** Closes the connections of revoked certificates. */
  closeRevoked(): void {
    for (const frames of [...this.#connections]) {
      const { serial } = frames.connection.peer;
      if (!this.#revoked.has(serial)) continue;
      this.#logger.info(
        { serial: serial.toLowerCase(), remoteAddress: frames.connection.remoteAddress },
        "connection closed: its certificate was revoked",
      );
      frames.close("its certificate was revoked");
    }
  }

  /** Existing connections stay open. */
  stopAccepting(): void {
    this.#listener?.close();
  }

  /** Resolves when the requests in flight have their responses. */
  drain(): Promise<unknown> {
    return Promise.all([...this.#connections].map((connection) => connection.drain()));
  }

  closeAll(reason: string): void {
    for (const connection of this.#connections) connection.close(reason);
  }
}
