/** A proxy in front of an HTTP server that injects faults. `faultOf` chooses the fault for each request. */
import { createConnection, createServer, type Server, type Socket } from "node:net";
import { declareFault } from "../warnings/warnings.ts";

export type Fault =
  | "error" // responds with 500 itself
  | "slow down" // responds with 503 SlowDown itself
  | "reset" // ends the connection without a response
  | "late" // sends half a response, and forwards the request long after the client has retried
  | "cut" // passes half of the response's first piece
  | "change" // changes a byte of the request body
  | "change response" // changes a byte of the response body
  | "delay"; // waits before it passes the request on

const RESPONSES: Readonly<Partial<Record<Fault, string>>> = {
  error: "HTTP/1.1 500 Internal Server Error\r\nContent-Length: 0\r\nConnection: close\r\n\r\n",
  "slow down": "HTTP/1.1 503 Slow Down\r\nContent-Length: 42\r\nConnection: close\r\n\r\n<Error><Code>SlowDown</Code></Error>      ",
};
const DELAY_MS = 300;
export const LATE_MS = 2_000;

export class FaultProxy {
  readonly #server: Server;
  readonly #upstream: URL;
  readonly #sockets = new Set<Socket>();
  /** How many requests got each fault. */
  readonly counts = new Map<Fault, number>();
  /** Called with the first line of each request. null: no fault. */
  faultOf: (request: string) => Fault | null = () => null;

  private constructor(upstream: string) {
    this.#upstream = new URL(upstream);
    this.#server = createServer((client) => this.#serve(client));
  }

  static async open(upstream: string): Promise<FaultProxy> {
    const proxy = new FaultProxy(upstream);
    await new Promise<void>((resolve) => proxy.#server.listen(0, "127.0.0.1", resolve));
    return proxy;
  }

  get url(): string {
    return `http://127.0.0.1:${(this.#server.address() as { port: number }).port}`;
  }

  close(): void {
    this.#server.close();
    for (const socket of this.#sockets) socket.destroy();
  }

  #serve(client: Socket): void {
    const server = createConnection(Number(this.#upstream.port), this.#upstream.hostname);
    for (const [socket, other] of [
      [client, server],
      [server, client],
    ] as const) {
      this.#sockets.add(socket);
      socket.on("error", () => other.destroy());
      socket.on("close", () => {
        this.#sockets.delete(socket);
        other.destroy();
      });
    }
    let fault: Fault | null = null;
    client.on("data", (data: Buffer) => {
      const firstLine = /^(GET|PUT|HEAD|DELETE) [^\r]*/.exec(data.toString("latin1", 0, 2_048))?.[0];
      if (firstLine !== undefined) {
        fault = this.faultOf(firstLine);
        if (fault !== null) {
          declareFault();
          this.counts.set(fault, (this.counts.get(fault) ?? 0) + 1);
        }
      }
      const response = fault === null ? undefined : RESPONSES[fault];
      if (response !== undefined) {
        if (firstLine !== undefined) client.end(response);
      } else if (fault === "reset") client.resetAndDestroy();
      else if (fault === "late") {
        this.#passLate(data);
        client.end("HTTP/1.1 200 OK\r\nContent-Length: 10\r\n\r\nhalf");
      } else if (fault === "delay") {
        client.pause();
        setTimeout(() => {
          server.write(data);
          client.resume();
        }, DELAY_MS);
        fault = null;
      } else {
        if (fault === "change" && changeBody(data, firstLine !== undefined)) fault = null;
        server.write(data);
      }
    });
    server.on("data", (data: Buffer) => {
      if (fault === "cut") {
        client.end(data.subarray(0, data.length / 2));
        return;
      }
      if (fault === "change response" && changeBody(data, data.toString("latin1", 0, 5) === "HTTP/")) fault = null;
      client.write(data);
    });
  }

  /** A whole request. */
  #passLate(request: Buffer): void {
    const server = createConnection(Number(this.#upstream.port), this.#upstream.hostname);
    this.#sockets.add(server);
    server.on("error", () => undefined).on("close", () => this.#sockets.delete(server));
    setTimeout(() => server.write(request), LATE_MS);
  }
}

/** Changes the last byte, if it belongs to a body. */
function changeBody(data: Buffer, hasHead: boolean): boolean {
  const isBody = !hasHead || data.indexOf("\r\n\r\n") + 4 < data.length;
  if (isBody) data.writeUInt8((data.at(-1) ?? 0) ^ 1, data.length - 1);
  return isBody;
}
