/**
 * RPC between clients and storage nodes. This file defines the bottom layer: an ordered byte stream with an authenticated peer.
 *   tls/          its implementation: TCP with mutual TLS 1.3
 *   rpc-client/   NodeClient: deadlines, reconnects, failover, heartbeats and rollback detection
 *   rpc-server/   the node's end of a connection, and fair scheduling between tenants
 *   rdma/         opens and polls fabric endpoints, which carry only chunk bodies
 *
 * NodeClient.call encodes a request as a frame, and sends it on the current link or queues it until there is one. On the node,
 * frame-server.ts decodes the frame and runs its handler within the tenant's time slice. Responses return in any order, and are matched by
 * request id. Recalls use the same connection in the other direction.
 */

/** A TLS identity, in PEM. `ca` is the cluster CA that the peer's certificate must chain to; `cert` and `key` are one's own. */
export interface TlsIdentity {
  readonly ca: string;
  readonly cert: string;
  readonly key: string;
}

/** The peer's identity, taken only from its verified certificate. */
export interface Peer {
  /** URI names of the certificate's subjectAltName, in its order. */
  readonly sanUris: readonly string[];
  /** Serial number of the certificate, hexadecimal, as X.509 tools print it. */
  readonly serial: string;
  /** The end of the certificate's validity, which TLS checks only in the handshake. */
  readonly expiresAtMs: number;
}

/** The owner of a connection, to which it delivers. */
export interface Receiver {
  /** Called with each piece of received bytes. The transport owns the memory: copy anything that is needed after the call. */
  onData(bytes: Uint8Array): void;
  /** Called once, after the last onData, also when close() was called here. The reason is for logs. */
  onClose(reason: string): void;
}

/** One established, authenticated byte stream. */
export interface Connection {
  readonly peer: Peer;
  /** "address:port" of the peer, for logs. */
  readonly remoteAddress: string;
  /** Our own address, without the port. */
  readonly localAddress: string;
  /** Call it once, before the callback that delivered the connection returns. */
  deliverTo(receiver: Receiver): void;
  /**
   * Sends the parts in order. The transport may keep them until they are written, so do not change them before `onTaken`, the returned
   * Promise or a response. `onTaken` is called once, when the parts have been copied out or dropped. Sending on a closed connection does
   * nothing.
   * @returns undefined while the queue is short. Otherwise a Promise to await before sending more, which resolves when the queue drains or
   * the connection closes
   */
  send(parts: readonly Uint8Array[], onTaken?: () => void): Promise<void> | undefined;
  /** Stops onData, so that the full socket slows the peer down. Bytes already received may still be delivered. */
  pause(): void;
  resume(): void;
  /** Flushes the queue for a bounded time, and closes. onData is not called again. */
  close(reason: string): void;
  /** Closes at once and drops the queue. The caller may reuse the parts' memory. */
  destroy(reason: string): void;
  readonly closed: boolean;
  /** Bytes ever given to send(). */
  readonly acceptedBytes: number;
  /** The number of accepted bytes that the transport has copied out: parts that end at or before this position may be changed. */
  readonly writtenBytes: number;
}

export interface RejectedCertificate {
  readonly serial: string;
  /** Whether the cluster's CA has signed the certificate. Otherwise the peer may have chosen the serial number. */
  readonly isSigned: boolean;
}

export interface ListenOptions {
  /** Whether the heartbeats of connected clients are queueing. New connections then wait. */
  readonly hasBacklog?: (() => boolean) | undefined;
  readonly host: string;
  /** The port to listen on. 0 takes any free port; see Listener.port. */
  readonly port: number;
  readonly tls: TlsIdentity;
  /** Called for peers that are rejected before they become a connection (no certificate, another CA, expired). */
  readonly onRejected?: (remoteAddress: string, reason: string, certificate?: RejectedCertificate) => void;
  /** Admission control before the handshake, which costs a millisecond. Returns the reason to refuse the peer, or null. */
  readonly refusal?: (remoteAddress: string) => string | null;
  /** Called when an admitted peer disconnects, with or without a handshake. */
  readonly onLeft?: (remoteAddress: string) => void;
}

export interface ConnectOptions {
  readonly host: string;
  readonly port: number;
  readonly tls: TlsIdentity;
  readonly timeoutMs: number;
  readonly signal?: AbortSignal;
}

export interface Listener {
  readonly host: string;
  readonly port: number;
  /** Stops accepting. Existing connections continue. */
  close(): void;
}

export interface Transport {
  readonly name: string;
  /**
   * Accepts only peers whose certificate chains to `tls.ca`.
   * @throws Error with the system's code (EADDRINUSE, EACCES ...) if the address cannot be bound
   */
  listen(options: ListenOptions, onConnection: (connection: Connection) => void): Promise<Listener>;
  /**
   * Connects to a storage node: its certificate must chain to `tls.ca` and carry a node URI (`spiffe://<cluster>/node/<name>`).
   * @throws TransportError "unreachable", "tls", "timeout", "aborted"
   */
  connect(options: ConnectOptions): Promise<Connection>;
}
