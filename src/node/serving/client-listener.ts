/** A listening socket and its client connections, behind admission control. The node has one, and so has each of its chunk servers. */

import { discard } from "#common/discard.ts";
import type { Logger } from "#common/log.ts";
import { NodeError } from "#common/protocol/errors.ts";
import { type FrameHandler, type FrameSession, serveFrames } from "#common/transport/rpc-server/frame-server.ts";
import { isIssuer } from "#common/transport/tls/tcp-tls-identity.ts";
import type { Connection, Listener, Peer, TlsIdentity, Transport } from "#common/transport/transport.ts";
import type { AuditedPeer, AuditLog } from "#node/access/audit-log.ts";
import { auditedPeer, type PeerRole, roleOfPeer } from "#node/access/authorization.ts";
import type { Grants } from "#node/access/grants.ts";
import type { AdmissionControl } from "./admission.ts";

/** Retries binding the port for a minute. */
const RELISTEN_TRIES_MAX = 300;
const RELISTEN_PAUSE_MS = 200;

export interface ListenerParts {
  readonly transport: Transport;
  readonly host: string;
  readonly logger: Logger;
  readonly admission: AdmissionControl;
  readonly audit: Pick<AuditLog, "write">;
  readonly stopping: AbortSignal;
  /** See ListenOptions. */
  readonly hasBacklog?: () => boolean;
}

export interface ClientHandler
  extends Required<Pick<FrameHandler, "handle" | "onResponded" | "payerFor">>,
    Pick<FrameHandler, "onRefusedRelease"> {
  readonly hasGreeted: boolean;
  attach(frames: FrameSession): void;
  /** Closes the connection if its grant has ended. */
  closeIfEnded(): void;
  onClose(): void;
}

export class ClientListener<Handler extends ClientHandler> {
  readonly #parts: ListenerParts;
  readonly #accept: (connection: Connection) => void;
  readonly #clients = new Map<FrameSession, Handler>();
  #listener: Listener | null = null;

  /** `accept` passes a client's connection to `serve`. */
  constructor(parts: ListenerParts, accept: (connection: Connection) => void) {
    this.#parts = parts;
    this.#accept = accept;
  }

  /** The listening HOST:PORT. */
  get address(): string {
    const host = this.#listener?.host ?? "";
    return `${host.includes(":") ? `[${host}]` : host}:${this.port}`;
  }

  get port(): number {
    return this.#listener?.port ?? 0;
  }

  get handlers(): Handler[] {
    return [...this.#clients.values()];
  }

  get connectionCount(): number {
    return this.#clients.size;
  }

  /** Requests in flight on all client connections. */
  get inFlight(): number {
    return this.#clients.keys().reduce((sum, { inFlight }) => sum + inFlight, 0);
  }

  /** @throws Error with the system's code */
  async listen(port: number, tls: TlsIdentity, host = this.#parts.host): Promise<void> {
    const { transport, admission, audit, hasBacklog } = this.#parts;
    this.#listener = await transport.listen(
      {
        host,
        port,
        tls,
        hasBacklog,
        onRejected: (remoteAddress, reason, certificate) => {
          admission.logRejection(remoteAddress, certificate === undefined ? reason : `${reason} (serial ${certificate.serial})`);
          const who: AuditedPeer = {
            role: "unknown",
            ...(certificate && { serial: certificate.serial }),
            ...(certificate?.isSigned && { signed: true }),
          };
          audit.write({ who, from: remoteAddress, action: "connect", outcome: "refused", reason });
        },
        refusal: (remoteAddress) => admission.refusal(remoteAddress),
        onLeft: (remoteAddress) => admission.left(remoteAddress),
      },
      this.#accept,
    );
  }

  /** Replaces the listener, if any, by one with this identity on the same port. Existing connections stay open. */
  async relisten(tls: TlsIdentity): Promise<void> {
    const before = this.#listener;
    if (before === null) return;
    before.close();
    // Another process may hold the port briefly. That must not leave a running node without a listener.
    for (let tries = 1; ; tries++) {
      try {
        return await this.listen(before.port, tls, before.host);
      } catch (error) {
        if (tries === RELISTEN_TRIES_MAX || this.#parts.stopping.aborted) throw error;
        await Bun.sleep(RELISTEN_PAUSE_MS);
      }
    }
  }

  /** A rejected peer stays connected, and gets the returned error in response to its hello. */
  identify(
    { peer, remoteAddress }: Connection,
    cluster: string,
    grants: Pick<Grants, "of">,
  ): { role: PeerRole | NodeError; who: AuditedPeer } {
    try {
      const role = roleOfPeer(peer, cluster, grants);
      return { role, who: auditedPeer(peer, role) };
    } catch (error) {
      discard(error);
      this.#parts.admission.logRejection(remoteAddress, `its certificate ${peer.serial} names no tenant`);
      const role = error instanceof NodeError ? error : new NodeError("not_authorized");
      return { role, who: { role: "unknown", serial: peer.serial.toLowerCase(), signed: true } };
    }
  }

  serve(connection: Connection, handler: Handler): void {
    const { admission, logger } = this.#parts;
    let cancelHelloTimeout = (): void => {};
    const frames: FrameSession = serveFrames(
      connection,
      {
        reuseBodies: true,
        isUnauthenticated: true,
        handle: (op, request, body, requestId) => handler.handle(op, request, body, requestId),
        onResponded: (op, ms, error, received, sent) => handler.onResponded(op, ms, error, received, sent),
        onRefusedRelease: (error) => handler.onRefusedRelease?.(error),
        payerFor: (queue) => handler.payerFor(queue),
        onClose: (reason) => {
          this.#clients.delete(frames);
          cancelHelloTimeout();
          handler.onClose();
          logger.debug({ remoteAddress: connection.remoteAddress, reason }, "connection closed");
        },
      },
      logger,
    );
    handler.attach(frames);
    cancelHelloTimeout = admission.expectHello(
      () => handler.hasGreeted,
      (reason) => {
        admission.logRejection(connection.remoteAddress, reason);
        frames.close(reason);
      },
    );
    this.#clients.set(frames, handler);
  }

  closeIf(isMeant: (handler: Handler) => boolean, reason: string): void {
    for (const [frames, handler] of [...this.#clients]) if (isMeant(handler)) frames.close(reason);
  }

  /** Closes the connections of ended grants, and of expired issuers, since TLS checks the expiry only in its handshake. */
  closeEndedGrants(): void {
    for (const [frames, handler] of [...this.#clients]) {
      const { peer } = frames.connection;
      if (Date.now() > peer.expiresAtMs && isIssuer(peer)) frames.close("the issuer has expired");
      else handler.closeIfEnded();
    }
  }

  /** Closes the connections of revoked certificates. */
  closeRevoked(isRevoked: (peer: Peer) => boolean): void {
    for (const frames of [...this.#clients.keys()]) {
      const { serial } = frames.connection.peer;
      if (!isRevoked(frames.connection.peer)) continue;
      this.#parts.logger.info(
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
    return Promise.all([...this.#clients.keys()].map((frames) => frames.drain()));
  }

  closeAll(reason: string): void {
    this.closeIf(() => true, reason);
  }
}
