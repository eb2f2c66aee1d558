import { afterAll, expect, test } from "bun:test";
import { mkdtempSync, rmSync, truncateSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { MIB } from "#common/protocol/limits.ts";
import { FileWarmer } from "./file-warmer.ts";

const [CACHED_MS, COLD_MS] = [0.005, 0.1];
const FILE_BYTES = 4_096 * MIB;
const directory = mkdtempSync(join(tmpdir(), "kiseki-warmer-"));
const path = join(directory, "manifest");
writeFileSync(path, "");
truncateSync(path, FILE_BYTES);
afterAll(() => rmSync(directory, { recursive: true }));

function warmerWith(availableBytes: number) {
  const passes: number[] = [];
  const warmer = new FileWarmer(path, { availableBytes: () => availableBytes, readWhole: async (_, bytes) => void passes.push(bytes) });
  const read = (count: number, tookMs: number) => {
    for (let i = 0; i < count; i++) warmer.onRead(tookMs);
  };
  return { passes, read };
}

test("a large manifest is prefetched once, after cold reads in proportion to its size", () => {
  const { passes, read } = warmerWith(4 * FILE_BYTES);
  read(10_000, CACHED_MS);
  read(1_000, COLD_MS);
  expect(passes).toEqual([]);
  read(5_000, COLD_MS);
  expect(passes).toEqual([FILE_BYTES]);
});

test("a manifest that would fill the memory is not prefetched", () => {
  const { passes, read } = warmerWith(FILE_BYTES);
  read(5_000, COLD_MS);
  expect(passes).toEqual([]);
});
