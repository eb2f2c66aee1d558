/**
 * The sizes of chunks that follow an entry (journal-entry.ts). Earlier releases skip them, as they skip everything between entries.
 *
 *     0        the journal's mark, with every bit inverted
 *     8   u32  length of the text
 *     12  u32  CRC32 of the text, seeded with the entry's
 *     16       text: base64 of a u8 (0: `sizes`, 1: `corrections`), and for each chunk its id, u32 bytes and u8 isCounted
 *
 * Clients choose the ids. As base64 they cannot look like an entry to a release that searches them for one.
 */
import { CHUNK_ID_BYTES } from "#common/protocol/limits.ts";
import type { ChunkSize, SizeChanges } from "../engine.ts";

const LENGTH_AT = 8;
const CHECKSUM_AT = 12;
const HEADER_BYTES = 16;
const ITEM_BYTES = CHUNK_ID_BYTES + 4 + 1;
const CORRECTIONS = 1;

export function sizesBytes({ sizes, corrections }: SizeChanges): number {
  const count = (corrections ?? sizes)?.length;
  return count === undefined ? 0 : HEADER_BYTES + 4 * Math.ceil((1 + count * ITEM_BYTES) / 3);
}

/** Writes sizesBytes bytes at `at`. `seed`: the entry's checksum. */
export function writeSizes(file: Buffer, at: number, mark: Uint8Array, seed: number, { sizes, corrections }: SizeChanges): void {
  const items = corrections ?? sizes;
  if (items === undefined) return;
  const plain = Buffer.allocUnsafe(1 + items.length * ITEM_BYTES);
  let offset = plain.writeUInt8(corrections === undefined ? 0 : CORRECTIONS);
  for (const { id, bytes, isCounted } of items) {
    plain.set(id, offset);
    offset = plain.writeUInt8(isCounted ? 1 : 0, plain.writeUInt32LE(bytes, offset + CHUNK_ID_BYTES));
  }
  const start = at + HEADER_BYTES;
  const length = file.write(plain.toString("base64"), start, "latin1");
  for (const [i, byte] of mark.entries()) file[at + i] = byte ^ 0xff;
  file.writeUInt32LE(length, at + LENGTH_AT);
  file.writeUInt32LE(Bun.hash.crc32(file.subarray(start, start + length), seed), at + CHECKSUM_AT);
}

/** The end of the sizes at `at`. It is `at` if the entry has none, or a power loss has torn them. Its new chunks then have no size. */
export function sizesEnd(file: Buffer, at: number, mark: Uint8Array, seed: number): number {
  const start = at + HEADER_BYTES;
  if (start > file.length || mark.some((byte, i) => file[at + i] !== (byte ^ 0xff))) return at;
  const end = start + file.readUInt32LE(at + LENGTH_AT);
  return end <= file.length && Bun.hash.crc32(file.subarray(start, end), seed) === file.readUInt32LE(at + CHECKSUM_AT) ? end : at;
}

/** Decodes an entry's chunk sizes. `end` comes from sizesEnd. */
export function readSizes(file: Buffer, at: number, end: number): SizeChanges {
  if (end === at) return {};
  const plain = Buffer.from(file.toString("latin1", at + HEADER_BYTES, end), "base64");
  const items: ChunkSize[] = [];
  for (let offset = 1; offset + ITEM_BYTES <= plain.length; offset += ITEM_BYTES) {
    const id = new Uint8Array(plain.buffer, plain.byteOffset + offset, CHUNK_ID_BYTES);
    items.push({ id, bytes: plain.readUInt32LE(offset + CHUNK_ID_BYTES), isCounted: plain[offset + ITEM_BYTES - 1] === 1 });
  }
  return plain[0] === CORRECTIONS ? { corrections: items } : { sizes: items };
}
