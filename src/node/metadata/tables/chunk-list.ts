/**
 * The chunks of one record as one blob: ids of 32 bytes, then CRC32 (big-endian) of the ids. null for none.
 * Ids are compared as latin1 strings: one character a byte, so that they can be Map and Set keys.
 */
import { byteText } from "#common/protocol/codec/byte-text.ts";
import { NodeError } from "#common/protocol/errors.ts";
import { CHUNK_ID_BYTES } from "#common/protocol/limits.ts";

const CRC_BYTES = 4;
const NO_IDS = new Uint8Array(0);

/** A chunk id as a Map key. */
export function chunkName(id: Uint8Array): string {
  return byteText(id);
}

/** The chunk id of a Map key. */
export function chunkIdOf(name: string): Uint8Array {
  return new Uint8Array(Buffer.from(name, "latin1"));
}

/** The size of the blob for this many chunks. */
export function chunkListBytes(count: number): number {
  return count === 0 ? 0 : count * CHUNK_ID_BYTES + CRC_BYTES;
}

/** @throws RangeError for an id of the wrong length, which the codec already rejects */
export function encodeChunkList(chunks: readonly Uint8Array[]): Uint8Array | null {
  if (chunks.length === 0) return null;
  const blob = Buffer.allocUnsafe(chunkListBytes(chunks.length));
  let offset = 0;
  for (const id of chunks) {
    if (id.length !== CHUNK_ID_BYTES) throw new RangeError(`expected chunk ids of ${CHUNK_ID_BYTES} bytes, got ${id.length}`);
    blob.set(id, offset);
    offset += CHUNK_ID_BYTES;
  }
  blob.writeUInt32BE(Bun.hash.crc32(blob.subarray(0, offset)), offset);
  return blob;
}

/** The concatenated ids of a blob. @throws NodeError "damaged" */
function checkedIds(blob: Uint8Array): Buffer {
  const bytes = Buffer.from(blob.buffer, blob.byteOffset, blob.byteLength);
  const end = bytes.length - CRC_BYTES;
  if (end < 0 || end % CHUNK_ID_BYTES !== 0 || bytes.readUInt32BE(end) !== Bun.hash.crc32(bytes.subarray(0, end))) {
    throw new NodeError("damaged", "a record's list of chunks fails its checksum");
  }
  return bytes.subarray(0, end);
}

/** The distinct ids in a blob. @throws NodeError "damaged" */
export function decodeChunkList(blob: Uint8Array | null): Set<string> {
  const names = new Set<string>();
  if (blob === null) return names;
  const bytes = checkedIds(blob);
  for (let at = 0; at < bytes.length; at += CHUNK_ID_BYTES) names.add(bytes.toString("latin1", at, at + CHUNK_ID_BYTES));
  return names;
}

/** Random access to a list's ids. A corrupt list is empty; see readableChunks. */
export function readableIds(blob: Uint8Array | null): { readonly length: number; at(place: number): Uint8Array } {
  let bytes: Uint8Array = NO_IDS;
  try {
    if (blob !== null) bytes = checkedIds(blob);
  } catch (error) {
    if (!(error instanceof NodeError && error.code === "damaged")) throw error;
  }
  return {
    length: bytes.length / CHUNK_ID_BYTES,
    at: (place) => bytes.subarray(place * CHUNK_ID_BYTES, (place + 1) * CHUNK_ID_BYTES),
  };
}

/** Like decodeChunkList, but a corrupt list is empty. Its record can then be replaced or deleted, and its chunks safely stay counted. */
export function readableChunks(blob: Uint8Array | null): Set<string> {
  try {
    return decodeChunkList(blob);
  } catch (error) {
    if (error instanceof NodeError && error.code === "damaged") return new Set();
    throw error;
  }
}
