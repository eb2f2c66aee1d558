import { expect, test } from "bun:test";
import { KIB, MIB } from "#common/protocol/limits.ts";
import { Pass } from "./runs.ts";

const FILE_BYTES = 65_536 * MIB;

/** Reads MiB by MiB, and returns the last forecast. */
function read(pass: Pass, fromMib: number, count: number) {
  return Array.from({ length: count }, (_, i) => pass.add((fromMib + i) * MIB, (fromMib + i + 1) * MIB, FILE_BYTES)).at(-1);
}
const shape = ({ runs }: Pass) => runs.map(({ start, end, aheadEnd }) => [start / MIB, end / MIB, aheadEnd / MIB]);

test("a read inside a window takes over the rest of it, and runs that meet become one", () => {
  const pass = new Pass();
  read(pass, 0, 2).run.aheadEnd = 16 * MIB;
  const { run } = read(pass, 5, 1);
  expect(shape(pass).join(" ")).toBe("0,2,5 5,6,16");
  read(pass, 2, 3);
  expect([shape(pass), run.isGone]).toEqual([[[0, 6, 16]], true]);
});

test("a stream keeps its run among any number of samples", () => {
  const pass = new Pass();
  for (let i = 0; i < 1_000; i++) {
    read(pass, i, 1);
    expect(pass.add((2_000 + i) * MIB, (2_000 + i) * MIB + 16 * KIB, FILE_BYTES).aheadBytes).toBe(0);
  }
  expect([pass.runs.length, shape(pass)[0]]).toEqual([256, [0, 1_000, 1_000]]);
});

test("after a stream, two seeks are taken for streams at once", () => {
  const pass = new Pass();
  read(pass, 0, 100);
  expect([200, 400, 300, 500].map((at) => read(pass, at, 1).isStream)).toEqual([true, true, false, false]);
});

test("page faults that meet by chance are no stream", () => {
  const pass = new Pass();
  for (let i = 1; i <= 20; i++) read(pass, 100 * i, 1);
  expect(read(pass, 101, 2).isStream).toBe(false);
});

test("a reader that begins at the end gets little read-ahead, until a run has 32 MiB", () => {
  const pass = new Pass();
  read(pass, FILE_BYTES / MIB - 1, 1);
  expect(read(pass, 0, 11)).toMatchObject({ isStream: false, aheadBytes: MIB });
  expect(read(pass, 11, 21).isStream).toBe(true);
});

test("a clip of small reads gets only as much read-ahead as the application has read, until it is a stream", () => {
  const pass = new Pass();
  pass.add(100 * MIB - 32 * KIB, 100 * MIB, FILE_BYTES);
  expect(read(pass, 100, 3)).toMatchObject({ isStream: false, aheadBytes: MIB + 32 * KIB });
  expect(read(pass, 103, 3).isStream).toBe(true);
});

test("a column is completed to the usual length of the earlier ones, but only after an index", () => {
  const [table, other] = [new Pass(), new Pass()];
  table.add(FILE_BYTES - 64 * KIB, FILE_BYTES, FILE_BYTES);
  const aheadMib = [4, 30, 4, 4].map((mib, i) => {
    const { aheadBytes } = read(table, 100 + 100 * i, 1);
    read(table, 101 + 100 * i, mib - 1);
    return aheadBytes / MIB;
  });
  expect(aheadMib).toEqual([0, 3, 16, 3]);
  expect([read(other, 100, 2).aheadBytes, read(other, 200, 1).aheadBytes]).toEqual([0, 0]);
});

test("a reader that leaves its read-ahead unread loses it", () => {
  const pass = new Pass();
  let wastedBytes = 0;
  for (let i = 1; i <= 200; i++) {
    const { run, aheadBytes } = read(pass, 100 * i, 8);
    run.aheadEnd += aheadBytes;
    wastedBytes += aheadBytes;
  }
  expect(wastedBytes / (200 * 8 * MIB)).toBeLessThan(1 / 3);
});
