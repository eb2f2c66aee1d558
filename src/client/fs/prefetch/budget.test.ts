import { expect, test } from "bun:test";
import { BlockArena } from "#client/cache/memory/block-arena.ts";
import { BLOCK_BYTES, MIB } from "#common/protocol/limits.ts";
import { BlockFetcher } from "../read/fetch.ts";
import { RegionCache } from "../read/region-cache.ts";
import { PrefetchBudget } from "./budget.ts";

function budgetOf(l1Bytes: number) {
  const arena = new BlockArena(l1Bytes);
  const records = new RegionCache(new BlockFetcher(arena, null, { caches: true }));
  return { arena, records, budget: new PrefetchBudget(arena, records) };
}

test.each([
  [192, 1, 64],
  [192, 4, 16],
  [768, 1, 128],
  [768, 4, 64],
])("with an L1 of %d MiB, each of %d streams reads %d MiB ahead", (memoryMib, streams, windowMib) => {
  const { budget } = budgetOf(memoryMib * MIB);
  for (let i = 0; i < streams; i++) budget.streamAsked({}, MIB);
  expect(budget.windowOf({})).toBe(windowMib * MIB);
});

test("long runs share only with each other, and short ones with all", () => {
  const { budget } = budgetOf(192 * MIB);
  const runs = [...new Array(62).fill(MIB), 9 * MIB, 9 * MIB].map((end) => ({ start: 0, end }));
  for (const run of runs) budget.streamAsked(run, 0);
  expect([budget.windowOf(runs[0]), budget.windowOf(runs[63])]).toEqual([MIB, 32 * MIB]);
});

test("evicted records stop prefetching, until misses have fetched 32 times as much", () => {
  const { arena, records, budget } = budgetOf(16 * MIB);
  const files = [];
  while (budget.spareBytes > 0) {
    files.push({
      stored: { size: 0, generation: 7, regionGenerations: [7] },
      regionPlace: null,
      placeRegion(place) {
        this.regionPlace = place;
      },
    });
    records.add(files.at(-1), Buffer.alloc(BLOCK_BYTES / 4));
  }
  expect([arena.cachedCount, budget.hasSpaceForChunk]).toEqual([arena.cellCount / 2, false]);
  arena.unpinAll(arena.tryTake(arena.cellCount));
  for (const file of files) expect(records.copy(file)).toBeNull();
  budget.missed(31 * BLOCK_BYTES);
  expect(budget.spareBytes).toBe(0);
  budget.missed(BLOCK_BYTES);
  expect(budget.spareBytes).toBe(BLOCK_BYTES);
});
