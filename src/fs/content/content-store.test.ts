import { expect, test } from "bun:test";
import { ARENA_MIN_BYTES, BlockArena } from "../../cache/memory/block-arena.ts";
import { BLOCK_BYTES, CHUNK_MAX_BYTES, MIB } from "../../protocol/limits.ts";
import { FileContent } from "../inodes/file-content.ts";
import { chunkSource } from "../records/composition.ts";
import { ContentStore } from "./content-store.ts";

const chunk = (n: number) => chunkSource({ id: new Uint8Array(32).fill(n), epoch: 1, bytes: CHUNK_MAX_BYTES });
const blocks = (n: number, from: number, count: number) => Array.from({ length: count }, (_, i) => ({ source: chunk(n), block: from + i }));

function storeOf(get: (first: number) => Promise<void>): { arena: BlockArena; store: ContentStore } {
  const arena = new BlockArena(ARENA_MIN_BYTES);
  const put = () => {
    throw new Error("nothing is written here");
  };
  return { arena, store: new ContentStore(arena, { put, refOf: put, get: (_ref, first) => get(first) }, { caches: true }) };
}

test("a partly failed fetch releases every cell, including those that arrive later", async () => {
  const { arena, store } = storeOf(async (first) => {
    if (first === 0) throw new Error("no such chunk");
    await Bun.sleep(5);
  });
  await expect(store.pinBlocks([...blocks(1, 0, 16), ...blocks(1, 32, 16)], false)).rejects.toThrow();
  expect(arena.availableCount).toBe(arena.cellCount);
});

test("readers that together need more than the cache holds get their blocks in sequence", async () => {
  const { arena, store } = storeOf(() => Bun.sleep(1));
  // Each wants 100 of 256 cells, in several requests.
  const readers = Array.from({ length: 8 }, async (_, n) => {
    const wants = [...blocks(n, 0, 50), ...blocks(n + 100, 0, 50)];
    const pinned = await store.pinBlocks(wants, n % 2 === 0);
    expect(new Set(wants.flatMap(({ source, block }) => pinned.cellOf(source, block) ?? [])).size).toBe(100);
    await Bun.sleep(1);
    pinned.release();
  });
  await Promise.all(readers);
  expect(arena.availableCount).toBe(arena.cellCount);
});

test("L1 keeps the first 32 MiB of a sequential write, and the rest evicts nothing and leaves no plaintext", async () => {
  const arena = new BlockArena(64 * MIB);
  let uploads = 0;
  const unused = () => {
    throw new Error("nothing is read here");
  };
  const store = new ContentStore(arena, { put: async () => chunk(uploads++).ref, refOf: unused, get: unused }, { caches: true });
  const content = new FileContent({ namespace: "default", bytes: 0 });
  const data = new Uint8Array(CHUNK_MAX_BYTES).fill(7);
  for (let offset = 0; offset < 128 * MIB; offset += data.length) {
    const cells = await arena.take(data.length / BLOCK_BYTES);
    for (const segment of content.write(offset, data, cells, arena)) await store.upload(segment);
  }
  const cached = Array.from({ length: uploads }, (_, n) => n).filter((n) => arena.has(chunk(n).key, 0));
  expect([uploads, cached]).toEqual([32, [0, 1, 2, 3, 4, 5, 6, 7]]);
  expect([arena.evictions, arena.availableCount]).toEqual([0, arena.cellCount]);
  store.wipe();
  expect(Buffer.from(arena.memory).includes(7)).toBe(false);
});
