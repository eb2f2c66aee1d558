import { expect, test } from "bun:test";
import { randomBytes } from "node:crypto";
import { BLOCK_BYTES, CHUNK_ID_BYTES, CHUNK_MAX_BYTES } from "#common/protocol/limits.ts";
import { ChunkIndex } from "./chunk-index.ts";
import { decodeChunks, encodeChunks } from "./chunk-list.ts";

test("a chunk list reproduces the index", () => {
  const index = new ChunkIndex();
  const sizes = [1, BLOCK_BYTES, BLOCK_BYTES + 1, 33 * BLOCK_BYTES, CHUNK_MAX_BYTES];
  const ids = sizes.map((bytes) => {
    const id = new Uint8Array(randomBytes(CHUNK_ID_BYTES));
    const slot = index.add(id, bytes);
    // Holes, and both ends.
    for (let block = 0; block < index.blockCount(slot); block += 3) index.setBlocks(slot, block, [Math.floor(Math.random() * 2 ** 32)]);
    index.setPinned(slot, bytes % 2 === 1);
    return id;
  });
  const other = new ChunkIndex();
  decodeChunks(encodeChunks(index), other);
  expect(other.size).toBe(ids.length);
  for (const id of ids) {
    const [a, b] = [index.find(id), other.find(id)];
    expect([other.bytes(b), other.pinned(b), other.storedBytes(b)]).toEqual([index.bytes(a), index.pinned(a), index.storedBytes(a)]);
    for (let block = 0; block < index.blockCount(a); block += 3) expect(other.sums(b, block, 1)[0]).toBe(index.sums(a, block, 1)[0]);
  }
});

test("a chunk list keeps the places in packs", () => {
  const index = new ChunkIndex();
  const ids = [1, 2, 3].map((byte) => new Uint8Array(CHUNK_ID_BYTES).fill(byte));
  const slots = ids.map((id) => index.add(id, 5));
  for (const slot of slots) index.setBlocks(slot, 0, [100 + slot]);
  index.setPack(slots[0], 2 ** 31 - 1, 4_096);
  index.setPack(slots[2], 2 ** 31 - 1, 8_192);
  const list = encodeChunks(index);
  const other = new ChunkIndex();
  decodeChunks(list, other);
  const places = ids
    .map((id) => other.find(id))
    .map((slot) => [other.bytes(slot), other.pack(slot), other.offset(slot), other.sums(slot, 0, 1)[0]]);
  expect(places).toEqual([
    [5, 2 ** 31 - 1, 4_096, 100 + slots[0]],
    [5, 0, 0, 100 + slots[1]],
    [5, 2 ** 31 - 1, 8_192, 100 + slots[2]],
  ]);
  expect(other.packMembers(2 ** 31 - 1).length).toBe(2);
});

test("a truncated list is refused", () => {
  const index = new ChunkIndex();
  index.setBlocks(index.add(new Uint8Array(CHUNK_ID_BYTES), 5), 0, [1]);
  const list = encodeChunks(index);
  expect(() => decodeChunks(list.subarray(0, list.length - 1), new ChunkIndex())).toThrow(RangeError);
});
