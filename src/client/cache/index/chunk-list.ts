/**
 * Serializes an index for a handover, so that the new process need not read every chunk to learn its sums.
 *
 *     for each chunk: id (32), u32 bytes of the whole chunk, u32 flags, u32 present 0..31, u32 present 32..63, the sum of each present block
 *
 * A chunk in a pack has PACKED in its length, and ends with u32 pack and u32 offset.
 */
import { CHUNK_ID_BYTES } from "#common/protocol/limits.ts";
import type { ChunkIndex } from "./chunk-index.ts";
import { NO_PACK } from "./pack-members.ts";

const FIXED_BYTES = CHUNK_ID_BYTES + 16;
const FLAG_PINNED = 1;
const PACKED = 2 ** 30;
const PLACE_BYTES = 8;

export function encodeChunks(index: ChunkIndex): Uint8Array {
  const slots = [...index.entries()];
  const bytesOf = (slot: number): number =>
    FIXED_BYTES + 4 * index.sumWords * index.storedBlocks(slot) + (index.pack(slot) === NO_PACK ? 0 : PLACE_BYTES);
  const list = Buffer.alloc(slots.reduce((sum, slot) => sum + bytesOf(slot), 0));
  let at = 0;
  for (const slot of slots) {
    const present = [0, 0];
    let end = at + FIXED_BYTES;
    for (let block = 0; block < index.blockCount(slot); block++) {
      if (!index.hasBlocks(slot, block, 1)) continue;
      present[block >>> 5] = (present[block >>> 5] as number) | (1 << (block & 31));
      for (const word of index.sums(slot, block, 1)) end = list.writeUInt32LE(word, end);
    }
    list.set(index.id(slot), at);
    const pack = index.pack(slot);
    if (pack !== NO_PACK) end = list.writeUInt32LE(index.offset(slot), list.writeUInt32LE(pack, end));
    const words = [index.bytes(slot) | (pack === NO_PACK ? 0 : PACKED), index.pinned(slot) ? FLAG_PINNED : 0, ...present];
    words.forEach((word, i) => void list.writeUInt32LE(word >>> 0, at + CHUNK_ID_BYTES + 4 * i));
    at = end;
  }
  return list;
}

/** Adds the chunks to an index that has none of them. @throws RangeError or Error for a malformed list. Earlier entries stay. */
export function decodeChunks(list: Uint8Array, index: ChunkIndex): void {
  const view = new DataView(list.buffer, list.byteOffset, list.byteLength);
  for (let at = 0; at < list.length;) {
    const word = (i: number): number => view.getUint32(at + CHUNK_ID_BYTES + 4 * i, true);
    const [bytes, flags, present] = [word(0), word(1), [word(2), word(3)]];
    const slot = index.add(list.subarray(at, at + CHUNK_ID_BYTES), bytes & ~PACKED);
    at += FIXED_BYTES;
    for (let block = 0; block < index.blockCount(slot); block++) {
      if ((((present[block >>> 5] as number) >>> (block & 31)) & 1) === 0) continue;
      const sum: number[] = [];
      for (; sum.length < index.sumWords; at += 4) sum.push(view.getUint32(at, true));
      index.setBlocks(slot, block, sum);
    }
    if ((bytes & PACKED) !== 0) {
      index.setPack(slot, view.getUint32(at, true), view.getUint32(at + 4, true));
      at += PLACE_BYTES;
    }
    if ((flags & FLAG_PINNED) !== 0) index.setPinned(slot, true);
  }
}
