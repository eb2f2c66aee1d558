import { expect, test } from "bun:test";
import { pageBytes } from "#ffi/libc/libc.ts";
import { CutPages } from "./cut-pages.ts";

const PAGE = pageBytes();
const SIZE = PAGE + 1000;

test.each([
  ["zeroed across the cut", 0, 3 * PAGE, [SIZE, 2 * PAGE], true],
  ["zeroed, and ending within the page", PAGE, 1500, [SIZE, PAGE + 1500], true],
  ["zeroed, and beginning within the page", SIZE + 8, PAGE, [SIZE + 8, 2 * PAGE], true],
  ["with one intact byte in the page", 0, 3 * PAGE, [SIZE, 2 * PAGE - 1], false],
  ["of zeros before the cut", 0, SIZE, [0, SIZE], false],
  ["of zeros behind the page", 2 * PAGE, PAGE, [2 * PAGE, 3 * PAGE], false],
])("a write that is %s", (_, offset, bytes, [start, end], isSuspect) => {
  const cuts = new CutPages();
  cuts.add(SIZE);
  const data = Buffer.alloc(bytes, 1).fill(0, start - offset, end - offset);
  expect(cuts.mayHaveZeroed(offset, data)).toBe(isSuspect);
  cuts.clear();
  expect(cuts.mayHaveZeroed(offset, data)).toBeFalse();
});

test("a cut at the end of a page zeroes nothing", () => {
  const cuts = new CutPages();
  for (const size of [0, PAGE, 2n ** 60n]) cuts.add(size);
  expect(cuts.isEmpty).toBeTrue();
});
