import { expect, test } from "bun:test";
import { BlockArena } from "#client/cache/memory/block-arena.ts";
import { MIB } from "#common/protocol/limits.ts";
import { BlockFetcher } from "../read/fetch.ts";
import { RegionCache } from "../read/region-cache.ts";
import { chunkSource } from "../records/composition.ts";
import { PrefetchBudget } from "./budget.ts";
import { SiblingChunks } from "./sibling-chunks.ts";

/** Each file takes two cells. L1 holds 256 files. */
const FILE_BYTES = 110_000;
const L1_BYTES = 32 * MIB;

function filesFrom(first, count) {
  const idOf = (number) => Buffer.from(`${number}`.padStart(32));
  return Array.from({ length: count }, (_, i) => chunkSource({ id: idOf(first + i), epoch: 1, bytes: FILE_BYTES }));
}

/** A dataset whose files have all been offered. */
function dataset(count, { caches = true, fails = false } = {}) {
  const fetches = new Map();
  const get = async (ref) => {
    fetches.set(ref, (fetches.get(ref) ?? 0) + 1);
    if (fails) throw new Error("the node is down");
  };
  const store = new BlockFetcher(new BlockArena(L1_BYTES), { get }, { caches });
  const prefetch = new SiblingChunks(store, new PrefetchBudget(store.arena, new RegionCache(store)));
  const readFiles = new Set();
  const offered = filesFrom(0, count);
  prefetch.offer(offered, (file) => (readFiles.has(file) ? null : file));
  const settle = async () => {
    for (let before = -1; before !== fetches.size; await new Promise(setImmediate)) before = fetches.size;
  };
  /** Returns how many of the files were in L1. */
  const read = async (files) => {
    let hits = 0;
    for (const source of files) {
      readFiles.add(source);
      if (store.arena.has(source.key, 0) && store.arena.has(source.key, 1)) hits++;
      (
        await store.pin(
          [0, 1].map((block) => ({ source, block })),
          false,
        )
      ).release();
      prefetch.onRead(source, FILE_BYTES);
      await settle();
    }
    return hits;
  };
  return { prefetch, files: offered, fetches, store, read, settle };
}

/** A fixed permutation: the step is a prime that divides no length used here. */
const shuffled = (files) => files.map((_, i) => files[(i * 7_919) % files.length]);

test("files that are read in the order of the offer are prefetched, eight for each read", async () => {
  const { files, fetches, read } = dataset(600);
  expect([await read(files.slice(0, 2)), fetches.size]).toEqual([1, 1 + 2 * 8]);
  expect(await read(files.slice(2))).toBe(files.length - 2);
});

test("in a shuffled epoch over eight times L1, prefetched files stay until they are read", async () => {
  const { files, fetches, read } = dataset(2_048);
  const hits = await read(shuffled(files));
  expect(hits).toBeGreaterThan(files.length / 8);
  expect([...fetches.values()].reduce((sum, count) => sum + count)).toBeLessThan(1.03 * files.length);
});

test("unused files fill three eighths of L1, and then cost a thirtieth of the reads", async () => {
  const { files, fetches, read } = dataset(4_000);
  await read(filesFrom(20_000, 16));
  const unused = () => files.filter(({ ref }) => fetches.has(ref)).length;
  const full = unused();
  expect(full).toBe((3 / 8) * 256);
  await read(filesFrom(30_000, 960));
  expect(unused() - full).toBeWithin(26, 35);
});

test("bypass mode prefetches no chunks", async () => {
  const { prefetch, fetches, settle } = dataset(10, { caches: false });
  prefetch.onRead({}, FILE_BYTES);
  await settle();
  expect(fetches.size).toBe(0);
});

test("failed prefetches release their cells, and are not repeated", async () => {
  const { prefetch, fetches, store, settle } = dataset(10, { fails: true });
  for (let reads = 0; reads < 4; reads++) {
    prefetch.onRead({}, FILE_BYTES);
    await settle();
  }
  expect([...fetches.values()]).toEqual(new Array(10).fill(1));
  expect([store.arena.availableCount, store.arena.cachedCount]).toEqual([store.arena.cellCount, 0]);
});

test("large files are prefetched only as others are read whole, eight for each", async () => {
  const { prefetch, fetches, settle } = dataset(0);
  const files = filesFrom(0, 20);
  prefetch.offerLarge(files, (file) => file);
  await settle();
  expect(fetches.size).toBe(0);
  for (const file of [{}, files[0]]) prefetch.onReadLarge(file, FILE_BYTES);
  expect([...fetches.keys()]).toEqual(files.slice(0, 16).map(({ ref }) => ref));
});
