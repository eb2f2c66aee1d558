import { expect, jest, test } from "bun:test";
import { ARENA_MIN_BYTES, BlockArena } from "#client/cache/memory/block-arena.ts";
import { BLOCK_BYTES } from "#common/protocol/limits.ts";
import { encodeRegion } from "../records/composition.ts";
import { ExtentMap } from "../records/extent-map.ts";
import { BlockFetcher } from "./fetch.ts";
import { RegionCache } from "./region-cache.ts";

const RECORD_BYTES = BLOCK_BYTES / 4;
const fileOf = (size = 0) => ({
  stored: { size, generation: 7, regionGenerations: [7] },
  regionPlace: null,
  placeRegion(place) {
    this.regionPlace = place;
  },
});

function emptyCache(caches = true) {
  const arena = new BlockArena(ARENA_MIN_BYTES);
  return { arena, regions: new RegionCache(new BlockFetcher(arena, null, { caches })) };
}

/** Prefetches files until they take half of L1. */
function fill(regions: RegionCache) {
  const files = [];
  while (regions.unreadBytes < ARENA_MIN_BYTES / 2) {
    files.push(fileOf());
    regions.add(files.at(-1), Buffer.alloc(RECORD_BYTES, files.length - 1));
  }
  return files;
}

test("prefetched records take half of L1, and stay after their use until new ones need the space", () => {
  const { arena, regions } = emptyCache();
  const files = fill(regions);
  for (let epoch = 0; epoch < 2; epoch++)
    for (const [i, file] of files.entries()) expect(regions.copy(file)).toEqual(new Uint8Array(RECORD_BYTES).fill(i));
  expect([arena.cachedCount, regions.unreadBytes]).toEqual([arena.cellCount / 2, 0]);
  fill(regions);
  expect([arena.cachedCount, regions.copy(files[0])]).toEqual([arena.cellCount / 2, null]);
});

test("in bypass mode a record leaves L1 once it is used", () => {
  const { arena, regions } = emptyCache(false);
  for (const file of fill(regions)) expect(regions.copy(file)).not.toBeNull();
  expect(arena.cachedCount).toBe(0);
});

test("a record outlives a change of its file's attributes, but no change of its content and no wipe", () => {
  const { arena, regions } = emptyCache();
  const [chmodded, written, wiped] = fill(regions);
  chmodded.stored = { ...chmodded.stored, mode: 0o600 };
  written.stored = { ...written.stored, generation: 8 };
  expect([regions.copy(chmodded)?.length, regions.copy(written)]).toEqual([RECORD_BYTES, null]);
  arena.wipe();
  expect(regions.copy(wiped)).toBeNull();
});

test("a record is not read from a cell that holds other records by now", () => {
  const { arena, regions } = emptyCache();
  const [first, second] = [fileOf(), fileOf()];
  regions.add(first, Buffer.alloc(RECORD_BYTES, 1));
  arena.wipe();
  regions.add(second, Buffer.alloc(RECORD_BYTES, 2));
  expect(second.regionPlace.cell).toBe(first.regionPlace.cell);
  expect([regions.copy(first), regions.copy(second)]).toEqual([null, new Uint8Array(RECORD_BYTES).fill(2)]);
});

test.each([
  ["all of the file", 0, 5, 7, "hello"],
  ["data before a hole", 0, 9, 7, undefined],
  ["data after a hole", 4, 9, 7, undefined],
  ["as many bytes as the file, at another offset", 4, 5, 7, undefined],
  ["another generation of the file", 0, 5, 6, undefined],
])("a file is read straight from its record only if that is its content: %s", (_name, start, size, generation, expected) => {
  const { regions } = emptyCache();
  const map = new ExtentMap();
  map.set(start, start + 5, { kind: "inline", data: Buffer.from("hello") }, 0);
  const file = fileOf(size);
  regions.add(file, encodeRegion(map, generation).plaintext);
  const whole = regions.pinWholeFile(file);
  expect(whole === null ? undefined : Buffer.from(whole.bytes).toString()).toBe(expected);
});

test.each([
  [undefined, false],
  [60_000, true],
])("in bypass mode with unreadMs %p, an unread record is kept for 3 s: %p", (unreadMs, isKept) => {
  jest.useFakeTimers();
  const regions = new RegionCache(new BlockFetcher(new BlockArena(ARENA_MIN_BYTES), null, { caches: false, unreadMs }));
  const file = fileOf();
  regions.add(file, Buffer.alloc(RECORD_BYTES));
  jest.advanceTimersByTime(3_000);
  jest.useRealTimers();
  expect(regions.copy(file) !== null).toBe(isKept);
});
