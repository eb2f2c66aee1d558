/**
 * The trailer of a complete chunk, with which another process can adopt it. An encrypted chunk has the sums of its blocks there. A
 * plaintext one has u32 LE, the CRC32 of its id and then its data.
 *
 * A file that is written with O_DIRECT goes on with zeros, and ends at a whole sector with the chunk's length, u32 LE. Truncating it instead
 * would read the last sector back and write it again, which costs as much as the write itself.
 */

import { constants, open } from "node:fs/promises";
import { type BlockProtection, decodeSums, encodeSums } from "#client/crypto/block-protection.ts";
import { blockBytes, blockCount } from "#client/crypto/chunk-seal.ts";
import { BLOCK_BYTES } from "#common/protocol/limits.ts";
import { combineCrc32, shiftOf } from "./crc32-combine.ts";
import { SECTOR_BYTES } from "./staging-disk.ts";

const WORD_BYTES = 4;
export const LENGTH_BYTES = 4;
const BLOCK_SHIFT = shiftOf(BLOCK_BYTES);

export function trailerBytes({ key, sumWords }: BlockProtection, chunkBytes: number): number {
  return WORD_BYTES * (key === undefined ? 1 : sumWords * blockCount(chunkBytes));
}

/** @param sums of all blocks */
export function trailerOf({ key }: BlockProtection, id: Uint8Array, chunkBytes: number, sums: readonly number[]): Uint8Array {
  return encodeSums(key === undefined ? [chunkCrc32(id, chunkBytes, sums)] : sums);
}

/** Checks a stored chunk against its trailer, and leaves its plaintext in `data`. Returns its blocks' sums, or null if it is corrupt. */
export function verifiedSums(protection: BlockProtection, id: Uint8Array, data: Uint8Array, trailer: Buffer): number[] | null {
  const blocks = Array.from({ length: blockCount(data.length) }, (_, i) => data.subarray(i * BLOCK_BYTES, (i + 1) * BLOCK_BYTES));
  if (protection.key === undefined) {
    const { sums } = protection.protect(id, 0, blocks);
    return trailer.equals(trailerOf(protection, id, data.length, sums)) ? sums : null;
  }
  const sums = decodeSums(protection, trailer, 0, blocks.length);
  return protection.verify(id, 0, blocks, sums) ? sums : null;
}

function chunkCrc32(id: Uint8Array, chunkBytes: number, blockCrcs: readonly number[]): number {
  let crc: number = Bun.hash.crc32(id);
  for (const [block, blockCrc] of blockCrcs.entries()) {
    const length = blockBytes(chunkBytes, block);
    crc = combineCrc32(crc, blockCrc, length === BLOCK_BYTES ? BLOCK_SHIFT : shiftOf(length));
  }
  return crc;
}

/** The length of the chunk in a file of `size` bytes, if the file is intact. @throws system errors */
export async function chunkBytesOf(protection: BlockProtection, path: string, size: number): Promise<number> {
  const blocks = Math.ceil(size / (BLOCK_BYTES + WORD_BYTES * protection.sumWords));
  const unpadded = size - trailerBytes(protection, blocks * BLOCK_BYTES);
  if (size === 0 || size % SECTOR_BYTES !== 0) return unpadded;
  await using file = await open(path, constants.O_RDONLY | constants.O_NOFOLLOW);
  const { buffer } = await file.read(Buffer.alloc(LENGTH_BYTES), 0, LENGTH_BYTES, size - LENGTH_BYTES);
  const stated = buffer.readUInt32LE(0);
  const paddingBytes = size - stated - trailerBytes(protection, stated);
  return paddingBytes >= LENGTH_BYTES && paddingBytes < SECTOR_BYTES ? stated : unpadded;
}
