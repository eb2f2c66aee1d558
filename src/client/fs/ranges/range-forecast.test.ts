import { expect, test } from "bun:test";
import { MIB } from "#common/protocol/limits.ts";
import { type ByteRange, RangeSet, rangeAt } from "#common/protocol/model/byte-ranges.ts";
import { RangeForecast } from "./range-forecast.ts";

/** The ranges of each request, if the node grants them all. */
function requestsFor(accesses: readonly ByteRange[]): ByteRange[][] {
  const [forecast, held] = [new RangeForecast(), new RangeSet()];
  return accesses.flatMap((access) => {
    forecast.accessed(access);
    if (held.covers(access)) return [];
    const ranges = [access, ...forecast.ahead(access)];
    for (const range of ranges) held.add(range);
    return [ranges];
  });
}

test("a stream's range grows ahead of it, and never backwards", () => {
  const requests = requestsFor(Array.from({ length: 64 }, (_, i) => rangeAt((64 + i) * MIB, MIB)));
  expect(requests).toHaveLength(4);
  expect(requests.flat().every(({ start }) => start >= 64 * MIB)).toBeTrue();
});

test("records that arrive in two parts are recognized as a stride, which leaves the bytes between them alone", () => {
  const [recordBytes, strideBytes] = [47_008, 8 * 47_008];
  const parts = (start: number): ByteRange[] => [rangeAt(start, 100), rangeAt(start + 100, recordBytes - 100)];
  const requests = requestsFor(Array.from({ length: 1_000 }, (_, i) => parts(i * strideBytes)).flat());
  expect(requests.length).toBeLessThan(20);
  for (const { start, end } of requests.slice(4).flat()) expect((start % strideBytes) + (end - start)).toBeLessThanOrEqual(recordBytes);
});
