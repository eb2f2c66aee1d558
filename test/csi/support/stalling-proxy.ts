/** A TCP proxy that stops forwarding after some bytes from its clients, so that a test catches a copy halfway on any machine. */
import { connect, createServer, type Socket } from "node:net";
import { requireAddress } from "#common/protocol/address.ts";
import { onCleanUp } from "../../support/resources.ts";

export class StallingProxy {
  addr = "";
  /** From clients. */
  bytes = 0;
  #limit = Number.POSITIVE_INFINITY;
  readonly #stalled = new Set<Socket>();

  static async start(target: string): Promise<StallingProxy> {
    const proxy = new StallingProxy();
    const sockets = new Set<Socket>();
    const server = createServer((client) => {
      const node = connect(requireAddress(target));
      for (const [socket, other] of [[client, node] as const, [node, client] as const]) {
        sockets.add(socket.setNoDelay());
        socket.on("error", () => other.destroy()).on("close", () => other.end());
      }
      node.pipe(client);
      client.on("data", (bytes) => {
        node.write(bytes);
        proxy.bytes += bytes.length;
        if (proxy.bytes >= proxy.#limit) proxy.#stalled.add(client.pause());
      });
    });
    await new Promise<void>((resolve) => server.listen(0, "127.0.0.1", resolve));
    proxy.addr = `127.0.0.1:${(server.address() as { port: number }).port}`;
    const end = (): void => {
      server.close();
      for (const socket of sockets) socket.destroy();
    };
    onCleanUp({ end, endNow: end });
    return proxy;
  }

  get isStalled(): boolean {
    return this.#stalled.size > 0;
  }

  stallAfter(bytes: number): void {
    this.#limit = this.bytes + bytes;
  }

  resume(): void {
    this.#limit = Number.POSITIVE_INFINITY;
    for (const socket of this.#stalled) socket.resume();
    this.#stalled.clear();
  }
}
