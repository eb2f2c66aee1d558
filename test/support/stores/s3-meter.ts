/**
 * A proxy in front of an S3 server that counts requests, and can delay or hold them. It runs on the test's thread, so a test must not
 * use a mount with synchronous calls meanwhile.
 */
import { type AddressInfo, createConnection, createServer, type Server, type Socket } from "node:net";
import { createServer as createTlsServer, type TlsOptions } from "node:tls";
import { onCleanUp } from "../resources.ts";

/**
 * "get", "stat" (a GET of the first byte), "put", "copy" and "delete" concern one chunk. "other": marks, claims, probes and the node's
 * other objects.
 */
export type S3RequestKind = "get" | "stat" | "put" | "copy" | "delete" | "deleteMany" | "list" | "other";

export interface SeenRequest {
  readonly kind: S3RequestKind;
  readonly method: string;
  /** With the query. */
  readonly path: string;
  readonly headers: Headers;
  /** Of the bodies. */
  readonly sentBytes: number;
  receivedBytes: number;
  /** 0 until the response starts. */
  status: number;
}

const HEAD_END = "\r\n\r\n";
/** Objects of the node itself are below `_kiseki`. */
const CHUNK_PATH = /\/[^_/][^/]*\/[0-9a-f]{2}\/(?!0{64})[0-9a-f]{64}(-\d+)?$/;
/** A hold ends after this time without a further request. It is below the 12 s after which a node abandons a request. */
const HOLD_IDLE_MS = 8_000;

interface Hold {
  readonly kinds: readonly S3RequestKind[];
  readonly count: number;
  readonly waiting: (() => void)[];
  readonly end: () => void;
  readonly timer: NodeJS.Timeout;
}

export class S3Meter {
  /** Since the last reset, in order of arrival. */
  requests: SeenRequest[] = [];
  /** Each request waits this long before it is passed on. */
  delayMs = 0;
  readonly #server: Server;
  readonly #scheme: string;
  readonly #upstream: URL;
  readonly #sockets = new Set<Socket>();
  readonly #inFlight = new Map<S3RequestKind, number>();
  #mostInFlight = new Map<S3RequestKind, number>();
  #hold: Hold | null = null;

  private constructor(upstream: string, tls?: TlsOptions) {
    const serve = (client: Socket): void => this.#serve(client);
    this.#server = tls === undefined ? createServer(serve) : createTlsServer(tls, serve);
    this.#scheme = tls === undefined ? "http" : "https";
    this.#upstream = new URL(upstream);
  }

  /** cleanUp() closes it. With `tls`, its clients use HTTPS. */
  static async open(upstream: string, tls?: TlsOptions): Promise<S3Meter> {
    const meter = new S3Meter(upstream, tls);
    await new Promise<void>((resolve) => meter.#server.listen(0, "127.0.0.1", resolve));
    const end = (): void => {
      meter.release();
      meter.#server.close();
      for (const socket of meter.#sockets) socket.destroy();
    };
    onCleanUp({ end, endNow: end });
    return meter;
  }

  get url(): string {
    return `${this.#scheme}://127.0.0.1:${(this.#server.address() as AddressInfo).port}`;
  }

  reset(): void {
    this.requests = [];
    this.#mostInFlight = new Map(this.#inFlight);
  }

  /** Requests of these kinds; without any, of all kinds. */
  count(...kinds: S3RequestKind[]): number {
    return this.#of(kinds).length;
  }

  /** Bytes of the bodies of these requests and of their responses. */
  bytes(...kinds: S3RequestKind[]): number {
    return this.#of(kinds).reduce((sum, { sentBytes, receivedBytes }) => sum + sentBytes + receivedBytes, 0);
  }

  /** A request is in flight from its first byte to the first byte of its response. */
  mostInFlight(kind: S3RequestKind): number {
    return this.#mostInFlight.get(kind) ?? 0;
  }

  /**
   * Holds requests of these kinds until `count` of them wait, no further one has come for 8 s, or `release` is called. Then all pass.
   * @returns how many were waiting at that moment
   */
  hold(count: number, ...kinds: S3RequestKind[]): Promise<number> {
    this.release();
    const { promise, resolve } = Promise.withResolvers<number>();
    const waiting: (() => void)[] = [];
    // The idle time counts from the first request on.
    const timer = setTimeout(() => (waiting.length === 0 ? timer.refresh() : this.release()), HOLD_IDLE_MS);
    this.#hold = { kinds, count, waiting, timer, end: () => resolve(waiting.length) };
    return promise;
  }

  release(): void {
    const hold = this.#hold;
    if (hold === null) return;
    this.#hold = null;
    clearTimeout(hold.timer);
    hold.end();
    for (const pass of hold.waiting) pass();
  }

  #of(kinds: readonly S3RequestKind[]): SeenRequest[] {
    return this.requests.filter(({ kind }) => kinds.length === 0 || kinds.includes(kind));
  }

  async #admit({ kind }: SeenRequest): Promise<void> {
    const hold = this.#hold;
    if (hold?.kinds.includes(kind)) {
      await new Promise<void>((resolve) => {
        hold.timer.refresh();
        if (hold.waiting.push(resolve) >= hold.count) this.release();
      });
    }
    if (this.delayMs > 0) await Bun.sleep(this.delayMs);
  }

  #addInFlight(kind: S3RequestKind, change: number): void {
    const count = (this.#inFlight.get(kind) ?? 0) + change;
    this.#inFlight.set(kind, count);
    this.#mostInFlight.set(kind, Math.max(count, this.mostInFlight(kind)));
  }

  /** A connection carries one request at a time, whose body has a Content-Length. */
  #serve(client: Socket): void {
    const server = createConnection(Number(this.#upstream.port), this.#upstream.hostname);
    let request: SeenRequest | null = null;
    let isInFlight = false;
    let bodyLeftBytes = 0;
    let head = Buffer.alloc(0);
    let admitted = Promise.resolve();
    const land = (): void => {
      if (isInFlight && request !== null) this.#addInFlight(request.kind, -1);
      isInFlight = false;
    };
    for (const socket of [client, server]) {
      this.#sockets.add(socket.setNoDelay(true));
      socket.on("error", () => undefined).on("close", () => this.#sockets.delete(socket));
    }
    client.on("close", () => {
      land();
      server.destroy();
    });
    server.on("close", () => client.end());
    client.on("data", (piece: Buffer) => {
      let data = piece;
      if (bodyLeftBytes > 0) bodyLeftBytes -= data.length;
      else {
        head = Buffer.concat([head, piece]);
        const end = head.indexOf(HEAD_END);
        if (end < 0) return;
        [data, head] = [head, Buffer.alloc(0)];
        request = parseRequest(data.toString("latin1", 0, end));
        bodyLeftBytes = request.sentBytes - (data.length - end - HEAD_END.length);
        this.requests.push(request);
        isInFlight = true;
        this.#addInFlight(request.kind, 1);
        admitted = this.#admit(request);
      }
      void admitted.then(() => server.write(data));
    });
    server.on("data", (data: Buffer) => {
      if (request !== null && isInFlight) {
        request.status = Number(data.toString("latin1", 0, 16).split(" ")[1]);
        request.receivedBytes -= data.indexOf(HEAD_END) + HEAD_END.length;
        land();
      }
      if (request !== null) request.receivedBytes += data.length;
      client.write(data);
    });
  }
}

function parseRequest(head: string): SeenRequest {
  const [first = "", ...lines] = head.split("\r\n");
  const [method = "", path = ""] = first.split(" ");
  const headers = new Headers(lines.map((line) => line.split(/: ?(.*)/s, 2) as [string, string]));
  const sentBytes = Number(headers.get("content-length") ?? 0);
  return { kind: kindOf(method, path, headers), method, path, headers, sentBytes, receivedBytes: 0, status: 0 };
}

function kindOf(method: string, path: string, headers: Headers): S3RequestKind {
  const { pathname, searchParams } = new URL(path, "http://s3");
  if (searchParams.has("list-type")) return "list";
  if (method === "POST" && searchParams.has("delete")) return "deleteMany";
  if (!CHUNK_PATH.test(pathname)) return "other";
  if (method === "PUT") return headers.has("x-amz-copy-source") ? "copy" : "put";
  if (method === "DELETE") return "delete";
  return headers.get("range") === "bytes=0-0" ? "stat" : "get";
}
