import { EventEmitter } from "node:events";
import { tcpTls } from "#common/transport/tls/tcp-tls.ts";
import type { Channel } from "../channel.ts";
import { ChildServer } from "../child-server.ts";
import type { StartedServer } from "../supervised-server.ts";

/** Starts a chunk server in the process of the test. */
export function startHere(): StartedServer {
  const inboxes = new EventEmitter();
  const end = (own: string, other: string): Channel => ({
    send: (message) => void setImmediate((clone) => inboxes.emit(other, clone), structuredClone(message)),
    subscribe: (onMessage) => void inboxes.on(own, onMessage),
  });
  const channel = end("node", "server");
  const server = new ChildServer(tcpTls, end("server", "node"));
  const exited = Promise.withResolvers<string>();
  return { pid: process.pid, channel, exited: exited.promise, kill: () => void server.stop().then(() => exited.resolve("was killed")) };
}
