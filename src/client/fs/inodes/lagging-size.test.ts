import { expect, test } from "bun:test";
import { LaggingSize } from "./lagging-size.ts";

/** The kernel knew of 100 bytes, and has read 200 in epoch 1. */
function afterRead(start = 0, bytes = 200, epoch: number | null = 1): LaggingSize {
  const size = new LaggingSize(100);
  size.read(start, { pieces: [new Uint8Array(bytes)] }, epoch);
  return size;
}

test("a write beyond the kernel's size may have zeroed the cached bytes before it, once", () => {
  const size = afterRead();
  expect(size.extend(50_000, 50_100, 1)).toEqual({ start: 100, end: 200, isCached: true });
  expect(size.extend(60_000, 60_100, 1)).toBeNull();
});

test("nothing is zeroed by a write at or below the kernel's size, or without cached pages", () => {
  expect(afterRead().extend(100, 150, 1)).toBeNull();
  const size = afterRead();
  size.invalidated();
  expect(size.extend(300, 400, 1)).toBeNull();
});

test("a reply does not wait for a page that its own write may hold locked", () => {
  const uncached = { start: 100, end: 150, isCached: false };
  expect(afterRead().extend(150, 160, 2)).toEqual(uncached);
  expect(afterRead().extend(150, 160, null)).toEqual(uncached);
  expect(afterRead(0, 200, null).extend(150, 160, null)).toEqual(uncached);
  expect(afterRead(8_192).extend(150, 160, 1)).toEqual(uncached);
  const size = afterRead();
  expect(size.extend(120, 130, 1)).toEqual({ start: 100, end: 120, isCached: true });
  expect(size.extend(150, 160, 1)).toEqual({ start: 130, end: 150, isCached: false });
});
