import { expect, test } from "bun:test";
import { FreeRanges, type MemoryRange } from "./free-ranges.ts";

const PAGE = 4_096;
const PAGES = 64;

test("each range is the lowest that fits, none overlaps another, and freed ones merge", () => {
  const ranges = new FreeRanges(PAGES * PAGE);
  const used = Buffer.alloc(PAGES);
  const taken: MemoryRange[] = [];
  const mark = ({ at, bytes }: MemoryRange, value: number) => used.fill(value, at / PAGE, (at + bytes) / PAGE);
  for (let step = 0; step < 2_000; step++) {
    const [freed] = Math.random() < 0.45 ? taken.splice(Math.floor(Math.random() * taken.length), 1) : [];
    if (freed !== undefined) {
      ranges.release(freed);
      mark(freed, 0);
      continue;
    }
    const bytes = 1 + Math.floor(Math.random() * 8 * PAGE);
    const pages = Math.ceil(bytes / PAGE);
    const lowest = used.indexOf(Buffer.alloc(pages));
    const range = ranges.take(bytes);
    expect(range).toEqual(lowest < 0 ? null : { at: lowest * PAGE, bytes: pages * PAGE });
    if (range === null) continue;
    taken.push(range);
    mark(range, 1);
  }
  for (const range of taken) ranges.release(range);
  expect(ranges.take(PAGES * PAGE)).toEqual({ at: 0, bytes: PAGES * PAGE });
});
