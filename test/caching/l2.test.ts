/** Reads are served from L1, then L2, then the node. cache-modes.test.ts covers the cache modes. */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { join } from "node:path";
import { cleanUp, runOk, TestMount, TestNode } from "../support/harness.ts";
import { cacheStats, expectSameBytes, filesBelow, fillL2, MIB, storeFile, untilStats } from "../support/mount/l2.ts";

afterAll(cleanUp);

const FILE_MIB = 24;
const BLOCKS = FILE_MIB * 16;
/** Each chunk has a page for its trailer. */
const FILE_L2_BYTES = (FILE_MIB / 4) * (4 * MIB + 4096);

let node: TestNode;
let expected: string;

beforeAll(async () => {
  node = await TestNode.start();
  expected = await storeFile(node, "one", FILE_MIB);
});

test("reads try memory, then the disk, then the node", async () => {
  await using mount = await TestMount.mount(node, { args: ["--cache-l1-max", "16M"] });
  const file = join(mount.path, "one");
  await fillL2(mount, file, expected, FILE_L2_BYTES);
  const before = await cacheStats(mount);
  expect(before.l2?.insertions).toBe(BLOCKS);
  await expectSameBytes(file, expected);
  const after = await cacheStats(mount);
  expect(after.reads.misses).toBe(before.reads.misses);
  expect(after.reads.l2Hits).toBeGreaterThan(before.reads.l2Hits);
  expect(after.l1.bytes).toBeLessThanOrEqual(16 * MIB);
  // The whole file is in L2 now.
  expect(after.l2?.bytes).toBe(FILE_L2_BYTES);
});

test("bypass reads ahead but caches nothing, and writes nothing to cache_dir", async () => {
  await using mount = await TestMount.mount(node, { args: ["--cache-mode", "bypass"] });
  const file = join(mount.path, "one");
  await expectSameBytes(file, expected);
  await expectSameBytes(file, expected);
  await runOk("dd", [`if=${file}`, "of=/dev/null", "bs=1M", "count=3", "status=none"]);
  const { reads, l2 } = await cacheStats(mount);
  expect(l2).toBeNull();
  expect(reads.misses + reads.l2Hits).toBe(0);
  expect(reads.bypasses).toBeGreaterThanOrEqual(2 * BLOCKS);
  // Unused read-ahead data is dropped after a moment.
  await untilStats(mount, ({ l1 }) => l1.entries === 0);
  expect(filesBelow(mount.cacheDir)).toEqual([]);
});
