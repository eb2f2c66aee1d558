/** The data that each cache mode keeps, and the data that it never keeps. */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { existsSync } from "node:fs";
import { join } from "node:path";
import { cleanUp, runOk, TestMount, TestNode } from "../support/harness.ts";
import {
  cacheStats,
  chunkFiles,
  expectSameBytes,
  filesBelow,
  l2Stats,
  MIB,
  storeFile,
  untilIdle,
  untilStats,
} from "../support/mount/l2.ts";

const FILE_MIB = 32;
const BLOCKS_PER_MIB = 16;
const FILE_BLOCKS = FILE_MIB * BLOCKS_PER_MIB;
/** Smaller than the file, so a second read comes from L2 and not from L1. */
const SMALL_MEMORY = "cache_l1_max=16M";

let node: TestNode;
let expected: string;

beforeAll(async () => {
  node = await TestNode.start();
  expected = await storeFile(node, "file", FILE_MIB);
});
afterAll(cleanUp);

function mountWith(mode: string, ...words: string[]): Promise<TestMount> {
  return TestMount.mount(node, { args: ["--cache-mode", mode, "-o", [SMALL_MEMORY, ...words].join(",")] });
}

/** Only the large size is read ahead of. Its count is not exact: a reader that stalls for a second fetches those blocks again. */
async function readDirect(file: string, size: "128K" | "1M"): Promise<void> {
  await runOk("dd", [`if=${file}`, "of=/dev/null", `bs=${size}`, "iflag=direct", "status=none"]);
}

test("[CACHE-6] bypass caches nothing, in memory or in cache_dir", async () => {
  await using mount = await mountWith("bypass");
  const file = join(mount.path, "file");
  for (let pass = 1; pass <= 2; pass++) {
    await expectSameBytes(file, expected);
    const { reads, l1, l2, pool } = await cacheStats(mount);
    expect(reads).toMatchObject({ l1Hits: 0, l2Hits: 0, misses: 0 });
    expect(reads.bypasses).toBeGreaterThanOrEqual(pass * FILE_BLOCKS);
    expect({ bytes: l1.bytes, l2, pool }).toEqual({ bytes: 0, l2: null, pool: null });
  }
  expect(existsSync(mount.cacheDir) ? filesBelow(mount.cacheDir) : []).toEqual([]);
});

for (const mode of ["organic", "pinned"]) {
  test(`[CACHE-6] ${mode}: O_DIRECT reads come from the node even if the data is cached, and cache nothing`, async () => {
    await using mount = await mountWith(mode);
    const file = join(mount.path, "file");
    await readDirect(file, "128K");
    expect((await cacheStats(mount)).reads.bypasses).toBe(FILE_BLOCKS);
    await readDirect(file, "1M");
    const first = await cacheStats(mount);
    expect(first.reads).toMatchObject({ l1Hits: 0, l2Hits: 0, misses: 0 });
    expect({ memory: first.l1.bytes, disk: first.l2?.bytes }).toEqual({ memory: 0, disk: 0 });
    await expectSameBytes(file, expected);
    const { reads: before } = await untilIdle(mount);
    await readDirect(file, "128K");
    expect((await cacheStats(mount)).reads).toEqual({ ...before, bypasses: before.bypasses + FILE_BLOCKS });
    await readDirect(file, "1M");
    const { reads: after } = await cacheStats(mount);
    expect(after).toEqual({ ...before, bypasses: after.bypasses });
    expect(after.bypasses - before.bypasses).toBeWithin(2 * FILE_BLOCKS, 3 * FILE_BLOCKS);
  });
}

test("[CACHE-7] concurrent misses on the same data fetch each block once", async () => {
  await using mount = await mountWith("organic", "cache_l1_max=256M");
  const file = join(mount.path, "file");
  await Promise.all(Array.from({ length: 4 }, () => runOk("cmp", [file, expected])));
  const { reads } = await cacheStats(mount);
  expect(reads).toMatchObject({ misses: FILE_BLOCKS, l2Hits: 0, bypasses: 0 });
});

test("[CACHE-6] pinned: the data read first stays, and data that does not fit is served uncached", async () => {
  await using mount = await mountWith("pinned", "cache_l2_max=16M");
  const file = join(mount.path, "file");
  await expectSameBytes(file, expected);
  // A reader that outruns the disk Worker fills the insert queue, which then drops blocks. A pass inserts at least a queue's worth.
  if (((await untilIdle(mount)).l2?.dropped ?? 0) > 0) await expectSameBytes(file, expected);
  await untilStats(mount, ({ l2 }) => (l2?.pinnedBytes ?? 0) > 4 * MIB);
  await untilIdle(mount);
  const kept = chunkFiles(mount);
  const { evictions, pinnedBytes, bytes } = await l2Stats(mount);
  expect(evictions).toBe(0);
  expect(pinnedBytes).toBeGreaterThan(4 * MIB);
  expect(bytes).toBeLessThanOrEqual(16 * MIB);
  for (let pass = 0; pass < 2; pass++) await expectSameBytes(file, expected);
  await untilIdle(mount);
  for (const chunk of kept) expect(existsSync(chunk)).toBe(true);
  const after = await cacheStats(mount);
  expect(after.l2?.evictions).toBe(0);
  expect(after.reads.l2Hits).toBeGreaterThan(0);
});
