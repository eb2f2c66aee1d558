/**
 * The dashboard over HTTPS. An operator's certificate from the cluster's CA replaces the token. A tenant's certificate has the same CA, but
 * grants nothing here. Bun.serve does not expose the peer's certificate, so node:tls terminates TLS, with node:http on top.
 */
import { X509Certificate } from "node:crypto";
import { createServer, type IncomingMessage, type ServerResponse } from "node:http";
import type { Socket } from "node:net";
import { createServer as createTlsServer, type TLSSocket } from "node:tls";
import { readSecret } from "./access.ts";

const HANDSHAKE_TIMEOUT_MS = 10_000;
/** Browsers and Prometheus need only a few each. */
const CONNECTIONS_MAX = 100;
/** The URI that the cluster's CA issues only to operators. */
const OPERATOR_URI = /(?:^|, )URI:spiffe:\/\/[a-z0-9-]+\/operator(?:$|, )/;

/** The dashboard's TLS identity, in PEM. */
export interface PageIdentity {
  readonly cert: string;
  readonly key: string;
  /** The CA of operators' certificates. */
  readonly ca: string;
}

export interface SecurePageOptions {
  readonly host: string;
  readonly port: number;
  readonly identity: PageIdentity;
  /** Whether peers without a certificate may connect, to present a token. */
  readonly admitsUnauthenticated: boolean;
  readonly idleSeconds: number;
  /** Whether the certificate with this hexadecimal serial number is revoked. */
  readonly isRevoked: (serial: string) => boolean;
  readonly onError: (error: Error) => void;
}

/** Reads the file from `kiseki certificate page`. @throws Error, one line */
export function readPageIdentity(path: string): PageIdentity {
  const text = readSecret(path);
  const [cert, ca] = text.match(/-----BEGIN CERTIFICATE-----[^-]+-----END CERTIFICATE-----\n?/g) ?? [];
  const key = /-----BEGIN PRIVATE KEY-----[^-]+-----END PRIVATE KEY-----\n?/.exec(text)?.[0];
  if (cert === undefined || ca === undefined || key === undefined)
    throw new Error(`${path}: expected a key and two certificates, as written by kiseki certificate page`);
  const { validToDate } = new X509Certificate(cert);
  if (validToDate.getTime() < Date.now())
    throw new Error(`${path}: the certificate has expired; issue a new one with: kiseki certificate page`);
  return { cert, key, ca };
}

/** Whether the peer has an operator's certificate, which the TLS layer has verified. */
function isOperator(socket: TLSSocket, isRevoked: SecurePageOptions["isRevoked"]): boolean {
  if (!socket.authorized) return false;
  const { subjectaltname = "", serialNumber = "" } = socket.getPeerCertificate();
  return OPERATOR_URI.test(subjectaltname) && !isRevoked(serialNumber);
}

/** @throws the system's error if the address cannot be bound */
export function serveSecurely(
  options: SecurePageOptions,
  reply: (request: Request, isOperator: boolean) => Promise<Response>,
): { readonly port: number; close(): Promise<void> } {
  const { host, port, identity, admitsUnauthenticated, idleSeconds, isRevoked, onError } = options;
  // Test the address now: node:tls would report a bind error only after startup.
  Bun.listen({ hostname: host, port, exclusive: true, socket: { data() {} } }).stop(true);
  const respond = async (incoming: IncomingMessage, outgoing: ServerResponse): Promise<void> => {
    const url = URL.parse(incoming.url ?? "/", "https://page");
    if (url === null) {
      outgoing.writeHead(400).end();
      return;
    }
    const headers = Object.entries(incoming.headers).map(([name, value]): [string, string] => [name, String(value)]);
    const request = new Request(url.href, { method: incoming.method ?? "GET", headers });
    const response = await reply(request, isOperator(incoming.socket as TLSSocket, isRevoked));
    outgoing.writeHead(response.status, Object.fromEntries(response.headers));
    outgoing.end(Buffer.from(await response.arrayBuffer()));
  };
  const pages = createServer((incoming, outgoing) => {
    respond(incoming, outgoing).catch((error: unknown) => {
      onError(error instanceof Error ? error : new Error(String(error)));
      outgoing.destroy();
    });
  });
  const sockets = new Set<Socket>();
  const server = createTlsServer(
    {
      ...identity,
      minVersion: "TLSv1.3",
      requestCert: true,
      rejectUnauthorized: !admitsUnauthenticated,
      handshakeTimeout: HANDSHAKE_TIMEOUT_MS,
    },
    (socket) => pages.emit("connection", socket),
  );
  // Runs before the handshake.
  server.on("connection", (socket) => {
    if (sockets.size >= CONNECTIONS_MAX) {
      socket.destroy();
      return;
    }
    sockets.add(socket);
    socket.on("close", () => sockets.delete(socket));
    // The browser has disconnected.
    socket.on("error", () => socket.destroy());
    socket.setTimeout(idleSeconds * 1_000, () => socket.destroy());
  });
  // This includes handshake timeouts, after which Bun 1.4.5 leaves the socket open.
  server.on("tlsClientError", (_error, socket) => socket.destroy());
  server.on("error", onError);
  server.listen({ host, port, exclusive: true });
  return {
    port,
    close: async () => {
      const closed = new Promise<void>((resolve) => server.close(() => resolve()));
      for (const socket of sockets) socket.destroy();
      await closed;
    },
  };
}
