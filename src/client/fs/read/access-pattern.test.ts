import { expect, test } from "bun:test";
import { KIB, MIB } from "#common/protocol/limits.ts";
import { AccessPattern } from "./access-pattern.ts";
import { ReadHistory } from "./read-history.ts";

const history = new ReadHistory();

/** The classes of one handle's reads of `size` bytes, at offsets in that unit. */
function classes(offsets: number[], { size = MIB, fileSize = 4096 * MIB, isDirect = false } = {}): string {
  const pattern = new AccessPattern(isDirect);
  const file = { size: fileSize };
  return offsets.map((offset) => pattern.classify(offset * size, size, file, history).access).join(" ");
}

test("sequential reads are a stream, also when they overtake each other", () => {
  expect(classes([0, 1, 2, 4, 3, 5])).toBe("stream stream stream stream stream stream");
});

const RECORD = { size: 47_008 };
const every = (step: number, count = 400): number[] => Array.from({ length: count }, (_, i) => i * step);
/** The classes that remain once a pattern has shown itself. */
const settled = (all: string): string[] => [...new Set(all.split(" ").slice(-350))];

test.each([3, 4, 8, 32, 64])("one of %d ranks reads a stride, forwards or backwards", (ranks) => {
  expect(settled(classes(every(ranks), RECORD))).toEqual(["stride"]);
  expect(settled(classes(every(ranks).reverse(), RECORD))).toEqual(["stride"]);
});

test("a stride is predicted to within a page or two, although the kernel widens and splits its reads", () => {
  const pattern = new AccessPattern(false);
  const file = { size: 1024 * MIB };
  const pageOf = (record: number): number => Math.floor((record * RECORD.size) / (4 * KIB)) * 4 * KIB;
  for (const record of every(32, 100)) {
    pattern.classify(pageOf(record), 16 * KIB, file, history);
    pattern.classify(pageOf(record) + 16 * KIB, 32 * KIB, file, history);
  }
  // Such a record has 12 or 13 pages.
  expect(pattern.stride.recordBytes).toBe(52 * KIB);
  expect(Math.abs(pattern.stride.startOf(120) - pageOf(32 * 120))).toBeLessThan(8 * KIB);
});

test("a lone rank's large slices are a stride too", () => {
  expect(settled(classes(every(32, 100).flatMap((at) => [at, at + 1, at + 2, at + 3])))).toEqual(["stride"]);
});

test("uneven steps and O_DIRECT reads are no stride", () => {
  expect(
    settled(
      classes(
        every(32).map((at, i) => at + (i % 3)),
        RECORD,
      ),
    ),
  ).toEqual(["random"]);
  expect(settled(classes(every(32), { ...RECORD, isDirect: true }))).toEqual(["random"]);
});

test("a stride that touches every block is a stream", () => {
  expect(settled(classes(every(12), { size: 4 * KIB }))).toEqual(["stream"]);
});

test("a handle can change between a stream and a stride", () => {
  expect(settled(classes([...every(1), ...every(32).map((at) => at + 400)], RECORD))).toEqual(["stride"]);
  expect(settled(classes([...every(32), ...every(1, 500).map((at) => at + 32 * 400)], RECORD))).toEqual(["stream"]);
});

test.each([1, 8])("8 threads that take turns in any order are read ahead of together, with %d handles", (handles) => {
  const file = { size: 1024 * MIB };
  const patterns = Array.from({ length: handles }, () => new AccessPattern(false));
  const pieces = every(8, 50).flatMap((first) => [7, 2, 5, 0, 6, 1, 4, 3].map((thread) => first + thread));
  const all = pieces.map((piece) => patterns[piece % handles].classify(piece * 128 * KIB, 128 * KIB, file, history));
  const endsOfTurns = all.filter((_, i) => i % 8 === 7);
  expect(endsOfTurns.map(({ access }) => access)).toEqual(new Array(50).fill("stream"));
  expect(all.at(-1).forecast.pass.runs).toMatchObject([{ start: 0, end: 50 * MIB }]);
});

test("after a seek, two reads and the kernel's read-ahead are no stream, but three are", () => {
  expect(classes([0, 500, 100, 101, 102, 103, 104])).toBe("stream random random random random random stream");
});

test("a second pass is a stream again, and samples after it are none", () => {
  const all = classes([...every(1, 40), ...every(1, 40), 30, 7, 19]);
  expect(all).toBe(`${"stream ".repeat(80)}random random random`);
});

test("the start of a small file belongs to a directory pass, except with O_DIRECT", () => {
  const small = { size: 64 * KIB, fileSize: 110_000 };
  expect(classes([0, 1], small)).toBe("directoryPass stream");
  expect(classes([0, 1], { ...small, isDirect: true })).toBe("random random");
});

test("[WRITE-7] O_DIRECT reads are read ahead of after 4 MiB, and only if they are large", () => {
  const pattern = new AccessPattern(true);
  const reads = every(MIB, 6).map((offset) => pattern.classify(offset, MIB, { size: 1024 * MIB }, history));
  expect(reads.map(({ forecast }) => forecast?.aheadBytes > 0)).toEqual([false, false, false, false, true, true]);
  const offsets = Array.from({ length: 100 }, (_, i) => i);
  expect(classes(offsets, { size: 128 * KIB, isDirect: true })).not.toContain("stream");
});
