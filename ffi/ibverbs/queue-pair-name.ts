/** The connection parameters that two queue pairs exchange over TLS: 36 bytes, big-endian. They come from a peer, so they are validated. */
import { IBV_MTU_256, IBV_MTU_4096 } from "./layout.ts";

/** The format version. Any other is refused. */
const FORM = 1;
const NAME_BYTES = 36;
/** Packet sequence numbers and queue pairs' numbers have 24 bits. */
export const PSN_MASK = 0xff_ff_ff;
/** Limit on concurrent RDMA reads on any device. */
const READS_MAX = 255;

export interface QueuePairName {
  readonly number: number;
  /** The first packet sequence number that the queue pair sends. */
  readonly psn: number;
  readonly lid: number;
  /** The MTU, as an IBV_MTU_* value. */
  readonly mtu: number;
  readonly isEthernet: boolean;
  /** Whether the port needs a global route header on InfiniBand too (IBV_QPF_GRH_REQUIRED). */
  readonly needsGrh: boolean;
  /** The concurrent RDMA reads that the queue pair accepts from its peer. */
  readonly reads: number;
  readonly gid: Uint8Array;
}

export function encodeName({ number, psn, lid, mtu, isEthernet, needsGrh, reads, gid }: QueuePairName): Uint8Array {
  const bytes = new Uint8Array(NAME_BYTES);
  const view = new DataView(bytes.buffer);
  view.setUint8(0, FORM);
  view.setUint8(1, isEthernet ? 1 : 0);
  view.setUint8(2, mtu);
  view.setUint8(3, reads);
  view.setUint32(4, number);
  view.setUint32(8, psn);
  view.setUint16(12, lid);
  view.setUint8(14, needsGrh ? 1 : 0);
  bytes.set(gid, NAME_BYTES - 16);
  return bytes;
}

/** @throws Error */
export function decodeName(bytes: Uint8Array): QueuePairName {
  const view = new DataView(bytes.buffer, bytes.byteOffset, bytes.byteLength);
  if (bytes.length !== NAME_BYTES || bytes[0] !== FORM) throw new Error("not the name of a queue pair");
  const name = {
    isEthernet: view.getUint8(1) === 1,
    mtu: view.getUint8(2),
    reads: Math.min(READS_MAX, view.getUint8(3)),
    number: view.getUint32(4),
    psn: view.getUint32(8),
    lid: view.getUint16(12),
    needsGrh: view.getUint8(14) === 1,
    gid: bytes.slice(NAME_BYTES - 16),
  };
  if (name.number > PSN_MASK || name.psn > PSN_MASK || name.mtu < IBV_MTU_256 || name.mtu > IBV_MTU_4096 || name.reads < 1)
    throw new Error("the name of a queue pair has a number out of range");
  return name;
}
