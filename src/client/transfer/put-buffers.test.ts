import { afterEach, beforeEach, expect, jest, test } from "bun:test";
import { BlockArena } from "#client/cache/memory/block-arena.ts";
import { MIB } from "#common/protocol/limits.ts";
import { PutBuffers } from "./put-buffers.ts";

beforeEach(() => jest.useFakeTimers());
afterEach(() => jest.useRealTimers());

function setUp(workerCount: number, arenaMib: number) {
  const arena = new BlockArena(arenaMib * MIB);
  const buffers = new PutBuffers(workerCount, (bytes) => arena.lend(bytes));
  const workers = Array.from({ length: workerCount }, () => ({ keepBuffers: jest.fn() }));
  /** Starts puts in all Workers in turn, and returns their number. */
  const fill = (): number => {
    let count = 0;
    for (let more = 1; more > 0; count += more) more = workers.filter((worker) => buffers.take(worker)).length;
    return count;
  };
  return { arena, buffers, workers, fill };
}

test.each([1, 8])("the chunks in flight follow from L1's size, with %d workers", (workers) => {
  expect([16, 192, 768].map((arenaMib) => setUp(workers, arenaMib).fill())).toEqual([9, 23, 71]);
});

test("L1 gets its memory back as buffers become idle, and when their worker ends", () => {
  const { arena, buffers, workers, fill } = setUp(1, 192);
  const [worker] = workers;
  if (worker === undefined) throw new Error("no worker");
  for (let running = fill(); running > 10; running--) buffers.release(worker);
  jest.advanceTimersByTime(2_000);
  expect(arena.pinnedCount).toBe(15 * 65);
  jest.advanceTimersByTime(2_000);
  expect(worker.keepBuffers.mock.calls).toEqual([[10]]);
  expect(arena.pinnedCount).toBe(2 * 65);
  buffers.forget(worker);
  expect(arena.pinnedCount).toBe(0);
});
