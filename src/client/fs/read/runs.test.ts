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
