/**
 * A pack: small chunks that entered L2 together, in one file. Creating a file for each would take four times the CPU time.
 *
 *     one sector     for each chunk its id and its length as u32 LE, then zeros; the sector ends with its CRC32
 *     each chunk     its data, its trailer (chunk-trailer.ts), and zeros to a whole sector
 *
 * An evicted chunk leaves a hole.
 */
import type { BlockProtection } from "#client/crypto/block-protection.ts";
import type { ChunkRef } from "#client/crypto/chunk-seal.ts";
import { CHUNK_ID_BYTES } from "#common/protocol/limits.ts";
import { LENGTH_BYTES, trailerBytes } from "./chunk-trailer.ts";
import { padded, SECTOR_BYTES } from "./staging-disk.ts";

export const PACK_HEADER_BYTES = SECTOR_BYTES;
/** Limit on a pack's chunks, so that their entries fit the header. */
export const PACK_CHUNKS_MAX = 64;
const ENTRY_BYTES = CHUNK_ID_BYTES + LENGTH_BYTES;
const AT_CRC = PACK_HEADER_BYTES - 4;

export interface PackEntry {
  readonly id: Uint8Array;
  readonly bytes: number;
  /** The chunk's offset in the pack's file. */
  readonly offset: number;
}

/** The length that a chunk occupies in a pack. */
export function packedBytes(protection: BlockProtection, chunkBytes: number): number {
  return padded(chunkBytes + trailerBytes(protection, chunkBytes));
}

export function encodePackHeader(chunks: readonly Pick<ChunkRef, "id" | "bytes">[]): Uint8Array {
  const header = Buffer.alloc(PACK_HEADER_BYTES);
  let at = 0;
  for (const { id, bytes } of chunks) {
    header.set(id, at);
    at = header.writeUInt32LE(bytes, at + CHUNK_ID_BYTES);
  }
  header.writeUInt32LE(Bun.hash.crc32(header.subarray(0, AT_CRC)), AT_CRC);
  return header;
}

/** @throws Error if the header is corrupt */
export function decodePackHeader(protection: BlockProtection, header: Uint8Array): PackEntry[] {
  const view = new DataView(header.buffer, header.byteOffset, header.length);
  if (view.getUint32(AT_CRC, true) !== Bun.hash.crc32(header.subarray(0, AT_CRC))) throw new Error("a pack's header fails its checksum");
  const entries: PackEntry[] = [];
  for (let at = 0, offset = PACK_HEADER_BYTES; entries.length < PACK_CHUNKS_MAX; at += ENTRY_BYTES) {
    const bytes = view.getUint32(at + CHUNK_ID_BYTES, true);
    if (bytes === 0) break;
    entries.push({ id: header.subarray(at, at + CHUNK_ID_BYTES), bytes, offset });
    offset += packedBytes(protection, bytes);
  }
  return entries;
}
