import { expect, test } from "bun:test";
import { SizeBounds } from "./size-bounds.ts";

test("a write's reply counts for the next writer, but not yet for a reader", () => {
  const bounds = new SizeBounds(100, false);
  bounds.noteCachedTo(200);
  expect(bounds.cachedBeyondEnd).toEqual({ start: 100, end: 200 });
  bounds.noteWriteReply(1, 300);
  expect([bounds.atLeast, bounds.atMost, bounds.cachedBeyondEnd]).toEqual([100, 300, null]);
});

test("a raise without the inode's lock leaves the cached bytes at risk", () => {
  const bounds = new SizeBounds(100, false);
  bounds.noteRaised(200, false);
  bounds.noteCachedTo(200);
  expect([bounds.atLeast, bounds.cachedBeyondEnd]).toEqual([200, { start: 100, end: 200 }]);
});

test("until the kernel has applied a truncate, it may have the old size, and may undo a raise", () => {
  const bounds = new SizeBounds(900, false);
  bounds.noteForcedReply(10);
  bounds.allowGrowthTo(300);
  bounds.noteRaised(300, true);
  expect([bounds.atLeast, bounds.atMost]).toEqual([10, 900]);
  bounds.confirmForced();
  bounds.noteRaised(300, true);
  expect([bounds.atLeast, bounds.atMost]).toEqual([300, 300]);
});

test("a raise that is on its way outlasts a truncate, and one that has arrived does not", () => {
  const bounds = new SizeBounds(100, false);
  const afterTruncate = () => {
    bounds.noteForcedReply(0);
    bounds.confirmForced();
    return bounds.atMost;
  };
  bounds.noteRaising(200);
  expect(afterTruncate()).toBe(200);
  bounds.noteRaised(0, true);
  expect(afterTruncate()).toBe(0);
});
