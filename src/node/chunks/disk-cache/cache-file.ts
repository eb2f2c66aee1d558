/**
 * A cache file: the stored object, then a CRC32 (big-endian) of each BLOCK_BYTES of it. Every read is verified, so the file needs no sync:
 * data that a crash or the disk has corrupted is fetched again.
 */
import { BLOCK_BYTES } from "#common/protocol/limits.ts";

const SUM_BYTES = 4;

/** Size of the checksums for an object of this size. */
export function sumsLength(objectBytes: number): number {
  return Math.ceil(objectBytes / BLOCK_BYTES) * SUM_BYTES;
}

/** Size of the object in a file of this size; null if no cache file has that size. */
export function objectLength(fileBytes: number): number | null {
  const blocks = Math.ceil(fileBytes / (BLOCK_BYTES + SUM_BYTES));
  const bytes = fileBytes - blocks * SUM_BYTES;
  return bytes > 0 && Math.ceil(bytes / BLOCK_BYTES) === blocks ? bytes : null;
}

export function sumsOf(object: Uint8Array): Buffer {
  const sums = Buffer.alloc(sumsLength(object.length));
  for (let at = 0, block = 0; at < object.length; at += BLOCK_BYTES, block++) {
    sums.writeUInt32BE(Bun.hash.crc32(object.subarray(at, at + BLOCK_BYTES)), block * SUM_BYTES);
  }
  return sums;
}

/** Whole blocks that contain bytes [offset, end) of an object. */
export function blocksAround(offset: number, end: number, objectBytes: number): { start: number; end: number } {
  return { start: offset - (offset % BLOCK_BYTES), end: Math.min(objectBytes, Math.ceil(end / BLOCK_BYTES) * BLOCK_BYTES) };
}

/** Whether `blocks` match their checksums. They are whole blocks of an object, from its byte `start` on. */
export function sumsFit(sums: Buffer, start: number, blocks: Uint8Array): boolean {
  for (let at = 0; at < blocks.length; at += BLOCK_BYTES) {
    const expected = sums.readUInt32BE(((start + at) / BLOCK_BYTES) * SUM_BYTES);
    if (Bun.hash.crc32(blocks.subarray(at, at + BLOCK_BYTES)) !== expected) return false;
  }
  return true;
}
