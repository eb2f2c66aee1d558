import { expect, test } from "bun:test";
import { ARENA_MIN_BYTES, BlockArena } from "#client/cache/memory/block-arena.ts";
import { CHUNK_MAX_BYTES } from "#common/protocol/limits.ts";
import { chunkSource } from "../records/composition.ts";
import { BlockFetcher } from "./fetch.ts";

const chunk = (n: number) => chunkSource({ id: new Uint8Array(32).fill(n), epoch: 1, bytes: CHUNK_MAX_BYTES });
const blocks = (n: number, from: number, count: number) => Array.from({ length: count }, (_, i) => ({ source: chunk(n), block: from + i }));

function storeOf(get: (first: number) => Promise<void>): { arena: BlockArena; store: BlockFetcher } {
  const arena = new BlockArena(ARENA_MIN_BYTES);
  const put = () => {
    throw new Error("nothing is written here");
  };
  return {
    arena,
    store: new BlockFetcher(
      arena,
      { upload: put, present: put, commitsReceipts: put, refOf: put, get: (_ref, first) => get(first) },
      { caches: true },
    ),
  };
}

test("a partly failed fetch releases every cell, including those that arrive later", async () => {
  const { arena, store } = storeOf(async (first) => {
    if (first === 0) throw new Error("no such chunk");
    await Bun.sleep(5);
  });
  await expect(store.pin([...blocks(1, 0, 16), ...blocks(1, 32, 16)], false)).rejects.toThrow();
  expect(arena.availableCount).toBe(arena.cellCount);
});

test("readers that together need more than the cache holds get their blocks in sequence", async () => {
  const { arena, store } = storeOf(() => Bun.sleep(1));
  // Each wants 100 of 256 cells, in several requests.
  const readers = Array.from({ length: 8 }, async (_, n) => {
    const wants = [...blocks(n, 0, 50), ...blocks(n + 100, 0, 50)];
    const pinned = await store.pin(wants, n % 2 === 0);
    expect(new Set(wants.flatMap(({ source, block }) => pinned.cellOf(source, block) ?? [])).size).toBe(100);
    await Bun.sleep(1);
    pinned.release();
  });
  await Promise.all(readers);
  expect(arena.availableCount).toBe(arena.cellCount);
});

/** A node whose responses wait until the test ends them. */
function heldStore() {
  const responses: PromiseWithResolvers<void>[] = [];
  return { ...storeOf(() => responses[responses.push(Promise.withResolvers()) - 1].promise), responses };
}

test("readers of the same blocks share one fetch, and each gets all of them", async () => {
  const { arena, store, responses } = heldStore();
  const prefetched = store.prefetch(chunk(1), 0, CHUNK_MAX_BYTES, { isDirect: false, isStream: true });
  const readers = [store.pin(blocks(1, 2, 2), false), store.pin([...blocks(1, 3, 2), ...blocks(1, 3, 1)], false)];
  responses[0].resolve();
  const [first, second] = await Promise.all(readers);
  await prefetched;
  const cell = arena.find(chunk(1).key, 3);
  expect([responses.length, first.cellOf(chunk(1), 3), second.cellOf(chunk(1), 3), arena.pinnedCount]).toEqual([1, cell, cell, 3]);
  first.release();
  second.release();
  expect([arena.pinnedCount, arena.cachedCount]).toEqual([0, 64]);
});

test("a reader whose blocks a prefetch fails to get fetches them itself", async () => {
  const { arena, store, responses } = heldStore();
  const prefetched = store.prefetch(chunk(1), 0, CHUNK_MAX_BYTES, { isDirect: false, isStream: true });
  const reader = store.pin(blocks(1, 2, 2), false);
  responses[0].reject(new Error("timeout"));
  await prefetched;
  await new Promise(setImmediate);
  responses[1].resolve();
  (await reader).release();
  expect([arena.pinnedCount, arena.cachedCount]).toEqual([0, 2]);
});

test("a fetch that began before a wipe is neither cached nor shared with later readers", async () => {
  const { arena, store, responses } = heldStore();
  const before = store.pin(blocks(1, 0, 2), false);
  store.wipe();
  const after = store.pin(blocks(1, 0, 1), false);
  expect(responses).toHaveLength(2);
  for (const { resolve } of responses) resolve();
  for (const pinned of await Promise.all([before, after])) pinned.release();
  expect([arena.pinnedCount, arena.cachedCount]).toEqual([0, 1]);
});
