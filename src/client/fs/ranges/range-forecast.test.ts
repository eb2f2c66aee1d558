import { expect, test } from "bun:test";
import { MIB } from "#common/protocol/limits.ts";
import { type ByteRange, overlap, RangeSet, rangeAt } from "#common/protocol/model/byte-ranges.ts";
import { RangeForecast } from "./range-forecast.ts";

type Write = ByteRange & { rank?: number };

/** The ranges of each request, if the node grants them all. */
function requestsFor(writes: readonly Write[], page = 4_096): ByteRange[][] {
  const [forecast, held] = [new RangeForecast(page), new RangeSet()];
  return writes.flatMap(({ rank = 0, ...range }) => {
    const requests = held.covers(range) ? [] : [[range, ...forecast.ahead(`${rank}`, range, true, held)]];
    for (const granted of requests.flat()) held.add(granted);
    forecast.accessed(`${rank}`, range);
    return requests;
  });
}

/** Splits a write as the kernel does. */
function partsOf(rank: number, start: number, bytes: number, page = 4_096): Write[] {
  const [split, end] = [Math.min(Math.ceil(start / page) * page, start + bytes), start + bytes];
  return [
    { rank, start, end: split },
    { rank, start: split, end },
  ].filter((part) => part.start < part.end);
}

const upTo = (length: number): number[] => Array.from({ length }, (_, i) => i);

test("each stream's range grows ahead of it, and never backwards", () => {
  const requests = requestsFor(upTo(64).flatMap((i) => [1, 2].map((rank) => ({ rank, ...rangeAt((1_000 * rank + i) * MIB, MIB) }))));
  expect(requests).toHaveLength(2 * 4);
  for (const [access, ...ahead] of requests) for (const { start } of ahead) expect(start).toBe(access.start);
});

test.each([
  ["one rank", [3], 47_008, 1_000, 20],
  ["adjacent ranks", [4, 5, 6, 7], 4_700, 12, 10],
  ["ranks that are dealt out in turn", [1, 17, 33, 49], 4_700, 12, 10],
  ["32 ranks", upTo(32).map((i) => 2 * i), 1_000, 40, 55],
])("the stride of %s takes few requests, and leaves other ranks' records alone", (_, ranks, recordBytes, records, requestsMax) => {
  const recordOf = (rank: number, i: number): Write[] => partsOf(rank, (64 * i + rank) * recordBytes, recordBytes);
  const together = upTo(records).flatMap((i) => ranks.flatMap((rank) => recordOf(rank, i)));
  const oneByOne = ranks.flatMap((rank) => upTo(records).flatMap((i) => recordOf(rank, i)));
  expect(requestsFor(together).length).toBeLessThanOrEqual(requestsMax);
  expect(requestsFor(oneByOne).length).toBeLessThanOrEqual(2 * requestsMax);
  for (const { start, end } of [together, oneByOne].flatMap((writes) => requestsFor(writes)).flat())
    for (let record = Math.floor(start / recordBytes); record * recordBytes < end; record++) expect(ranks).toContain(record % 64);
});

test("a random writer asks for its area only in parts that the node grants whole or not at all", () => {
  const requests = requestsFor(upTo(200).map((i) => rangeAt(((i * i * 7_919) % 1_009) * 8_192, 4_096)));
  expect(requests.length).toBeWithin(4, 8);
  for (const [access, ...ahead] of requests) expect(ahead.filter((range) => overlap(range, access))).toEqual([]);
});

test("with pages of 64 KiB, the two parts of a split write are not taken for a stream", () => {
  const parts = partsOf(0, 4_096, 65_536, 65_536);
  expect(parts).toHaveLength(2);
  const reachOf = (page: number) =>
    requestsFor(parts, page)
      .flat()
      .reduce((reach, { end }) => Math.max(reach, end), 0);
  expect(reachOf(65_536)).toBe(parts[1].end);
  expect(reachOf(4_096)).toBeGreaterThan(parts[1].end);
});
