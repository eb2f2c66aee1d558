/** Calls the driver's sockets as the kubelet does: with one connection for each call. */
import { connect as connectHttp2 } from "node:http2";
import { connect } from "node:net";
import { create, type DescService, fromBinary, type MessageInitShape, type MessageShape, toBinary } from "@bufbuild/protobuf";
import { withSocketPath } from "#common/process/socket-path.ts";
import { Code, StatusError } from "#csi/grpc/status.ts";

const PREFIX_BYTES = 5;

export type GrpcClient<S extends DescService> = {
  [M in keyof S["method"]]: (
    request?: MessageInitShape<S["method"][M]["input"]>,
    signal?: AbortSignal,
  ) => Promise<MessageShape<S["method"][M]["output"]>>;
};

/** Each method rejects with StatusError. A socket without a server gives Code.unavailable. */
export function grpcClient<S extends DescService>(service: S, socket: string): GrpcClient<S> {
  const methods = service.methods.map(({ name, localName, input, output }) => {
    const call = async (request = {}, signal?: AbortSignal) => {
      const body = framed(toBinary(input, create(input, request)));
      return fromBinary(output, (await rawCall(socket, `/${service.typeName}/${name}`, body, signal)).subarray(PREFIX_BYTES));
    };
    return [localName, call];
  });
  return Object.fromEntries(methods);
}

export function framed(message: Uint8Array): Buffer {
  const prefix = Buffer.alloc(PREFIX_BYTES);
  prefix.writeUInt32BE(message.length, 1);
  return Buffer.concat([prefix, message]);
}

/** Sends any bytes, and resolves with those of the response. */
export async function rawCall(socket: string, path: string, body: Uint8Array, signal?: AbortSignal): Promise<Buffer> {
  try {
    return await withSocketPath(socket, (short) => exchange(short, path, body, signal));
  } catch (error) {
    throw error instanceof StatusError ? error : new StatusError(Code.unavailable, `${socket}: ${(error as Error).message}`);
  }
}

function exchange(socket: string, path: string, body: Uint8Array, signal?: AbortSignal): Promise<Buffer> {
  const session = connectHttp2("http://localhost", { createConnection: () => connect(socket) });
  return new Promise<Buffer>((resolve, reject) => {
    session.on("error", reject);
    signal?.addEventListener("abort", () => reject(new StatusError(Code.canceled, "the test has given up")));
    const stream = session.request({ ":method": "POST", ":path": path, "content-type": "application/grpc", te: "trailers" });
    const parts: Buffer[] = [];
    const onHeaders = ({ "grpc-status": code, "grpc-message": message = "" }: Record<string, unknown>): void => {
      if (code === undefined) return;
      if (Number(code) !== Code.ok) reject(new StatusError(Number(code) as Code, decodeURIComponent(String(message))));
      else stream.on("close", () => resolve(Buffer.concat(parts)));
    };
    stream.on("response", onHeaders).on("trailers", onHeaders).on("error", reject);
    stream.on("data", (part: Buffer) => parts.push(part));
    stream.on("close", () => setImmediate(() => reject(new Error("the call ended without a status"))));
    stream.end(body);
  }).finally(() => session.destroy());
}
