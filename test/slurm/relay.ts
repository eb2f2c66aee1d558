/** Passes connections on. Two relays with a Unix socket between them connect two network namespaces.   relay.ts PORT SOCKET */
import { connect, createServer, type NetConnectOpts, type Server } from "node:net";

export function createRelay(target: NetConnectOpts): Server {
  return createServer((client) => {
    const upstream = connect(target);
    client.on("error", () => upstream.destroy());
    upstream.on("error", () => client.destroy());
    client.pipe(upstream).pipe(client);
  });
}

if (import.meta.main) {
  const [port = "", path = ""] = process.argv.slice(2);
  createRelay({ path }).listen(Number(port), "127.0.0.1", () => console.log("listening"));
}
