import { expect, test } from "bun:test";
import { CallsInKernel, ZeroedPages } from "./zeroed-pages.ts";

/** The kernel knew of 100 bytes, and has read 200. */
function afterRead(): ZeroedPages {
  const pages = new ZeroedPages(100);
  pages.read(200);
  return pages;
}

test("a write beyond the kernel's size may have zeroed the cached bytes before it, once", () => {
  const pages = afterRead();
  expect(pages.extend(50_000, 50_100)).toEqual({ start: 100, end: 200 });
  expect(pages.extend(60_000, 60_100)).toBeNull();
});

test("nothing is zeroed by a write at or below the kernel's size, or without cached pages", () => {
  expect(afterRead().extend(100, 150)).toBeNull();
  const pages = afterRead();
  pages.invalidated();
  expect(pages.extend(300, 400)).toBeNull();
});

test.each([
  ["the READ ends", ["both from 100", "both from 100"]],
  ["a write arrives", ["invalidate 100 200", "raise"]],
])("a raise waits behind a READ of the last page until %s, and drops that page first", async (event, expected) => {
  const [calls, reading, told] = [new CallsInKernel(), Promise.withResolvers<void>(), []];
  const kernel = {
    invalidateRange: async (_, start, end) => told.push(`invalidate ${start} ${end}`),
    raiseSize: async () => told.push("raise"),
    // The first attempt meets a locked page.
    raiseSizeFrom: async (_, start) => told.push(`both from ${start}`) > 1,
  };
  void calls.whileReading(4_096, reading.promise);
  const raising = afterRead().raise(kernel, calls, 0, () => ({ ino: 2, size: 300 }));
  await new Promise(setImmediate);
  expect(told).toEqual([]);
  if (event === "a write arrives") calls.writeBegins();
  else reading.resolve();
  await raising;
  expect(told).toEqual(expected);
});
