/** The two ways in which kiseki reaches a member of etcd. Tests replace them with an in-memory model. */
import { connect as connectTcp, isIP } from "node:net";
import { connect as connectTls } from "node:tls";
import { type EtcdTls, type GrpcChannel, GrpcConnection } from "./grpc.ts";

/** etcd's metrics are some 150 KB. */
const METRICS_MAX_BYTES = 8 * 1024 * 1024;
const METRICS_TIMEOUT_MS = 2_000;

/**
 * Fetches etcd's metrics on a socket of its own, because fetch() would obey HTTP_PROXY, which gRPC calls do not. HTTP/1.0 keeps the body
 * unchunked.
 */
function readMetrics(url: string, tls: EtcdTls = {}): Promise<string> {
  const { protocol, hostname, port, host } = new URL(url);
  const isTls = protocol === "https:";
  const address = { host: hostname.replace(/^\[|\]$/g, ""), port: Number(port || (isTls ? 443 : 80)) };
  const identity = Object.fromEntries(Object.entries(tls).filter(([, pem]) => pem !== undefined));
  const name = isIP(address.host) === 0 ? { servername: address.host } : {};
  const socket = isTls ? connectTls({ ...address, ...identity, ...name }) : connectTcp(address);
  const { promise, resolve } = Promise.withResolvers<string>();
  let text = "";
  const finish = (result: string): void => {
    clearTimeout(timer);
    socket.destroy();
    resolve(result);
  };
  const timer = setTimeout(() => finish(""), METRICS_TIMEOUT_MS);
  socket.on("data", (bytes: Buffer) => {
    text += bytes.toString("latin1");
    if (text.length > METRICS_MAX_BYTES) finish("");
  });
  socket.on("error", () => finish(""));
  socket.on("close", () => finish(text));
  socket.write(`GET /metrics HTTP/1.0\r\nHost: ${host}\r\n\r\n`);
  return promise;
}

export const etcdNetwork = {
  connect: (url: string, tls?: EtcdTls): GrpcChannel => new GrpcConnection(url, tls),
  /** The member's Prometheus metrics; "": it does not serve them at this URL. */
  readMetrics,
};
