/**
 * gRPC over node:http2, one connection: calls with one request, and one answer or a stream of them. See
 * github.com/grpc/grpc/blob/master/doc/PROTOCOL-HTTP2.md: each message has five bytes in front, and the status comes in the trailers.
 */
import { type ClientHttp2Session, type ClientHttp2Stream, connect } from "node:http2";
import type { TlsIdentity } from "../../../transport/transport.ts";

const HEADER_BYTES = 5;
/** grpc-status codes: statuscodes.md. */
const OK = 0;
export const UNAVAILABLE = 14;
const DEADLINE_EXCEEDED = 4;
export const RESOURCE_EXHAUSTED = 8;
export const INVALID_ARGUMENT = 3;
/** INVALID_ARGUMENT, NOT_FOUND, PERMISSION_DENIED, OUT_OF_RANGE, UNIMPLEMENTED, UNAUTHENTICATED. */
const PERMANENT: readonly number[] = [INVALID_ARGUMENT, 5, 7, 11, 12, 16];
/** HTTP/2's flow-control window: 64 KiB, the default, would make a watch wait for each batch. */
const WINDOW_BYTES = 4 * 1024 * 1024;

export class GrpcError extends Error {
  override readonly name = "GrpcError";
  readonly status: number;

  constructor(status: number, message: string, options?: { cause?: unknown }) {
    super(message, options);
    this.status = status;
  }
}

/** etcd is at its quota (--quota-backend-bytes): it takes no changes until somebody makes room, and disarms the alarm. */
export function isOutOfSpace(error: unknown): boolean {
  return error instanceof GrpcError && error.status === RESOURCE_EXHAUSTED && error.message.includes("space exceeded");
}

/** etcd has not done it, and would refuse the same request again: it is too large, malformed or not allowed. */
export function isPermanent(error: unknown): error is GrpcError {
  if (!(error instanceof GrpcError)) return false;
  // RESOURCE_EXHAUSTED also stands for the quota and for "too many requests", which pass.
  return PERMANENT.includes(error.status) || (error.status === RESOURCE_EXHAUSTED && error.message.includes("larger than max"));
}

function frame(message: Uint8Array): Buffer {
  const header = Buffer.alloc(HEADER_BYTES);
  header.writeUInt32BE(message.length, 1);
  return Buffer.concat([header, message]);
}

/** Cuts what comes into messages. Each is joined once, when it is whole: a watch's answer comes in a hundred frames. */
class MessageReader {
  #parts: Buffer[] = [];
  #bytes = 0;
  /** Before there is anything to look at. */
  #neededBytes = HEADER_BYTES;

  *push(part: Buffer): Generator<Uint8Array> {
    this.#parts.push(part);
    this.#bytes += part.length;
    while (this.#bytes >= this.#neededBytes) {
      const joined = this.#parts.length === 1 ? (this.#parts[0] as Buffer) : Buffer.concat(this.#parts);
      const end = HEADER_BYTES + joined.readUInt32BE(1);
      const isWhole = joined.length >= end;
      const rest = isWhole ? joined.subarray(end) : joined;
      this.#parts = rest.length === 0 ? [] : [rest];
      this.#bytes = rest.length;
      this.#neededBytes = isWhole ? HEADER_BYTES : end;
      if (isWhole) yield joined.subarray(HEADER_BYTES, end);
    }
  }
}

export class GrpcConnection {
  readonly #session: ClientHttp2Session;
  #closed = false;

  /** `url`: http://HOST:PORT or https://HOST:PORT. Connects at once; calls fail when that fails. */
  constructor(url: string, tls: { readonly [part in keyof TlsIdentity]?: TlsIdentity[part] | undefined } = {}) {
    const identity = Object.fromEntries(Object.entries(tls).filter(([, pem]) => pem !== undefined));
    this.#session = connect(url, { ...identity, settings: { initialWindowSize: WINDOW_BYTES } });
    const gone = (): void => {
      this.#closed = true;
    };
    this.#session.on("error", gone);
    this.#session.on("close", gone);
    this.#session.on("goaway", gone);
    this.#session.unref();
  }

  get closed(): boolean {
    return this.#closed;
  }

  /** @throws GrpcError */
  async call(path: string, request: Uint8Array, timeoutMs: number): Promise<Uint8Array> {
    let answer: Uint8Array | null = null;
    const { done, cancel } = this.stream(path, request, (message) => {
      answer ??= message;
    });
    let timer: ReturnType<typeof setTimeout> | undefined;
    const late = new Promise<never>((_, reject) => {
      timer = setTimeout(() => reject(new GrpcError(DEADLINE_EXCEEDED, `etcd did not answer within ${timeoutMs} ms`)), timeoutMs);
    });
    try {
      await Promise.race([done, late]);
    } finally {
      clearTimeout(timer);
      cancel();
    }
    if (answer === null) throw new GrpcError(UNAVAILABLE, "etcd's answer is empty");
    return answer;
  }

  /**
   * `onMessage` gets each answer. `done` rejects with GrpcError when the call fails. `isOpen`: the request's side stays open for `send`, as a watch needs;
   * it ends when the member has lost its leader, and would hear of nothing new.
   */
  stream(
    path: string,
    request: Uint8Array,
    onMessage: (message: Uint8Array) => void,
    isOpen = false,
  ): { done: Promise<void>; cancel: () => void; send: (message: Uint8Array) => void } {
    const { promise, resolve, reject } = Promise.withResolvers<void>();
    let stream: ClientHttp2Stream;
    const fail = (error: unknown): void => {
      const said = error instanceof Error ? error.message : String(error);
      // node:http2 names what has happened behind what has become of the stream.
      const message = /\(caused by: (.*)\)$/.exec(said)?.[1] ?? said;
      reject(error instanceof GrpcError ? error : new GrpcError(UNAVAILABLE, `etcd can't be reached: ${message}`, { cause: error }));
    };
    try {
      if (this.#closed) throw new Error("the connection is closed");
      const headers = { ":method": "POST", ":path": path, "content-type": "application/grpc", te: "trailers" };
      stream = this.#session.request(isOpen ? { ...headers, hasleader: "true" } : headers);
    } catch (error) {
      fail(error);
      return { done: promise, cancel: () => undefined, send: () => undefined };
    }
    const reader = new MessageReader();
    /** null: OK; undefined: none has come. */
    let status: GrpcError | null | undefined;
    const onHeaders = (headers: Record<string, unknown>): void => {
      const code = headers["grpc-status"];
      if (code === undefined) return;
      status =
        Number(code) === OK ? null : new GrpcError(Number(code), decodeURIComponent(String(headers["grpc-message"] ?? "etcd refused")));
    };
    stream.on("response", onHeaders);
    stream.on("trailers", onHeaders);
    stream.on("data", (bytes: Buffer) => {
      try {
        for (const message of reader.push(bytes)) onMessage(message);
      } catch (error) {
        fail(error);
        stream.close();
      }
    });
    stream.on("error", fail);
    stream.on("close", () => (status === null ? resolve() : fail(status ?? new GrpcError(UNAVAILABLE, "the connection to etcd ended"))));
    if (isOpen) stream.write(frame(request));
    else stream.end(frame(request));
    return { done: promise, cancel: () => stream.close(), send: (message) => void stream.write(frame(message)) };
  }

  /** Takes no more calls, and closes when those that are under way are done. */
  retire(): void {
    this.#closed = true;
    this.#session.close();
  }

  close(): void {
    this.#closed = true;
    this.#session.destroy();
  }
}
