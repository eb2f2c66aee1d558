/**
 * A stored chunk, in a file or an object, is the encrypted chunk followed by a trailer of 8 bytes:
 *
 *     magic:4 "kchk"   crc32:4 of the encrypted chunk (big-endian)
 *
 * The node cannot decrypt a chunk, so it needs the trailer to detect corruption by its disk or object store.
 */

const TRAILER_MAGIC = 0x6b63686b;
export const TRAILER_BYTES = 8;

/** Builds a chunk's trailer. `crc` is the body's CRC32, if the caller has it. */
export function trailerOf(body: Uint8Array, crc: number = Bun.hash.crc32(body)): Uint8Array {
  const trailer = Buffer.allocUnsafe(TRAILER_BYTES);
  trailer.writeUInt32BE(TRAILER_MAGIC, 0);
  trailer.writeUInt32BE(crc, 4);
  return trailer;
}

/** The CRC32 of a chunk followed by its `trailer`, without another pass over the chunk. */
export function storedCrc(trailer: Uint8Array): number {
  return Bun.hash.crc32(trailer, new DataView(trailer.buffer, trailer.byteOffset).getUint32(4));
}

/** Whether the checksum matches in `stored`, which is a whole chunk and its trailer. */
export function trailerFits(stored: Uint8Array): boolean {
  const end = stored.length - TRAILER_BYTES;
  if (end < 0) return false;
  const trailer = Buffer.from(stored.buffer, stored.byteOffset + end, TRAILER_BYTES);
  return trailer.readUInt32BE(0) === TRAILER_MAGIC && trailer.readUInt32BE(4) === Bun.hash.crc32(stored.subarray(0, end));
}
