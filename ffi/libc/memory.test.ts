import { ptr } from "bun:ffi";
import { expect, test } from "bun:test";
import { readFileSync } from "node:fs";
import { contiguousBuffer, HUGE_PAGE_BYTES } from "./memory.ts";

const LENGTH = 2 * HUGE_PAGE_BYTES + 16_384;

const mappedBytes = () => 1024 * Number(/VmSize:\s*(\d+)/.exec(readFileSync("/proc/self/status", "utf8"))?.[1]);

test("a contiguous buffer starts at a huge page, and is zeroed and writable to its end", () => {
  const bytes = new Uint8Array(contiguousBuffer(LENGTH));
  expect(ptr(bytes) % HUGE_PAGE_BYTES).toBe(0);
  expect(bytes).toEqual(new Uint8Array(LENGTH));
  expect(bytes.fill(7).at(-1)).toBe(7);
});

test("the garbage collector unmaps contiguous buffers, except those that still have a view", async () => {
  const count = 200;
  const view = new Uint8Array(contiguousBuffer(LENGTH)).fill(7).subarray(-2);
  const dropped = Array.from({ length: count }, () => contiguousBuffer(LENGTH));
  const before = mappedBytes();
  dropped.fill(new ArrayBuffer(0));
  await Bun.sleep(0);
  Bun.gc(true);
  // The collector is conservative, so a few may stay.
  expect(before - mappedBytes()).toBeGreaterThan((count / 2) * LENGTH);
  expect([...view]).toEqual([7, 7]);
});
