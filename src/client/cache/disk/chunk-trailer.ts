/**
 * The trailer of a chunk file: u32 LE, the CRC32 of the chunk's id and then its data.
 *
 * A file that is written with O_DIRECT goes on with zeros, and ends at a whole sector with the chunk's length, u32 LE. Truncating it instead
 * would read the last sector back and write it again, which costs as much as the write itself.
 */
import { constants, open } from "node:fs/promises";
import { blockBytes } from "#client/crypto/chunk-seal.ts";
import { BLOCK_BYTES } from "#common/protocol/limits.ts";
import { combineCrc32, shiftOf } from "./crc32-combine.ts";
import { SECTOR_BYTES } from "./staging-disk.ts";

export const TRAILER_BYTES = 4;
export const LENGTH_BYTES = 4;
const BLOCK_SHIFT = shiftOf(BLOCK_BYTES);

/** The CRC32 in the trailer, from that of each block. */
export function chunkCrc32(id: Uint8Array, chunkBytes: number, blockCrcs: readonly number[]): number {
  let crc: number = Bun.hash.crc32(id);
  for (const [block, blockCrc] of blockCrcs.entries()) {
    const length = blockBytes(chunkBytes, block);
    crc = combineCrc32(crc, blockCrc, length === BLOCK_BYTES ? BLOCK_SHIFT : shiftOf(length));
  }
  return crc;
}

/** The length of the chunk in a file of `size` bytes, if the file is intact. @throws system errors */
export async function chunkBytesOf(path: string, size: number): Promise<number> {
  if (size === 0 || size % SECTOR_BYTES !== 0) return size - TRAILER_BYTES;
  await using file = await open(path, constants.O_RDONLY | constants.O_NOFOLLOW);
  const { buffer } = await file.read(Buffer.alloc(LENGTH_BYTES), 0, LENGTH_BYTES, size - LENGTH_BYTES);
  const stated = buffer.readUInt32LE(0);
  const paddingBytes = size - stated - TRAILER_BYTES;
  return paddingBytes >= LENGTH_BYTES && paddingBytes < SECTOR_BYTES ? stated : size - TRAILER_BYTES;
}
