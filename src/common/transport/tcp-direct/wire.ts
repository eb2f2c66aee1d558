/**
 * tcp-direct: a fabric's remote reads and writes, over a plain TCP connection from the client to the node. As on any fabric, only the node
 * starts transfers, and only the client exposes memory. Requests, their authorization and the MACs of uploads stay in TLS.
 *
 *   client: token          the endpoint's name, which it has sent over TLS. It is valid for one connection
 *   node:   WRITE, bytes   client: one byte, once they are in its memory
 *   node:   READ           client: the bytes
 *
 * The client responds in the order of the commands, and closes the connection on an invalid one. Integers are big-endian:
 *
 *   command   kind u32 | length u32 | address u64 | key u64
 *   listener  port u16 | IP address as text; none: that of the TLS connection        (the node's name, sent over TLS)
 */
import { getSystemErrorName } from "node:util";
import { messageOf } from "#common/message-of.ts";
import { LibcError } from "#ffi/libc/errors.ts";

export const TOKEN_BYTES = 32;
export const COMMAND_BYTES = 24;
export const CommandKind = { WRITE: 1, READ: 2 } as const;
export const ACKNOWLEDGEMENT_BYTES = 1;
const PORT_BYTES = 2;

export interface Command {
  readonly kind: number;
  readonly length: number;
  readonly address: bigint;
  readonly key: bigint;
}

export function encodeCommand({ kind, length, address, key }: Command): Uint8Array {
  const bytes = Buffer.alloc(COMMAND_BYTES);
  bytes.writeUInt32BE(kind, 0);
  bytes.writeUInt32BE(length, 4);
  bytes.writeBigUInt64BE(address, 8);
  bytes.writeBigUInt64BE(key, 16);
  return bytes;
}

export function decodeCommand(bytes: Buffer): Command {
  return { kind: bytes.readUInt32BE(0), length: bytes.readUInt32BE(4), address: bytes.readBigUInt64BE(8), key: bytes.readBigUInt64BE(16) };
}

export interface Listener {
  /** The listener's IP address, or empty for every address of the node. */
  readonly ip: string;
  readonly port: number;
}

export function encodeListener({ ip, port }: Listener): Uint8Array {
  const bytes = Buffer.alloc(PORT_BYTES + ip.length);
  bytes.writeUInt16BE(port, 0);
  bytes.write(ip, PORT_BYTES, "latin1");
  return bytes;
}

/** @throws RangeError if it is too short */
export function decodeListener(name: Uint8Array): Listener {
  const bytes = Buffer.from(name);
  return { port: bytes.readUInt16BE(0), ip: bytes.toString("latin1", PORT_BYTES) };
}

/** The cause of a failed socket call, such as ECONNREFUSED. */
export function causeOf(error: unknown): string {
  return error instanceof LibcError ? getSystemErrorName(-error.errno) : messageOf(error);
}
