/** Mounts that share one cache_dir and its limit. */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { join } from "node:path";
import { until } from "../support/deadline.ts";
import { cleanUp, KISEKI, run, runOk, TestMount, TestNode, tempDirectory } from "../support/harness.ts";
import { expectSameBytes, l2Stats, MIB, storeFile, untilIdle } from "../support/mount/l2.ts";

const LIMIT_MIB = 96;

let node: TestNode;
let large: string;

beforeAll(async () => {
  node = await TestNode.start();
  large = await storeFile(node, "large", LIMIT_MIB + 8);
  await storeFile(node, "set", 32);
  await storeFile(node, "other", 72);
});
afterAll(cleanUp);

const mountIn = (cacheDir: string, words = "cache_mode=organic"): Promise<TestMount> =>
  TestMount.mount(node, { cacheDir, args: ["-o", `cache_dir_max=${LIMIT_MIB}M,cache_l1_max=64M,${words}`] });
const usedMib = async (mount: TestMount): Promise<number> => (await l2Stats(mount)).bytes / MIB;
const stage = (mount: TestMount, name: string): ReturnType<typeof run> => run(KISEKI, ["stage", "--dataset", join(mount.path, name)]);

/** Reads the large file until the mount has cached this much. A slow disk drops some insertions of each pass. */
async function fill(mount: TestMount, mib: number): Promise<void> {
  await until(async () => {
    await runOk("dd", [`if=${join(mount.path, "large")}`, "iflag=nocache", "of=/dev/null", "bs=1M"]);
    await untilIdle(mount);
    return (await usedMib(mount)) >= mib;
  });
}

test("[CACHE-8, CACHE-4] staging evicts an idle mount's cache, but no dataset, and nothing for a dataset that cannot fit", async () => {
  const cacheDir = tempDirectory("shared-");
  await using idle = await mountIn(cacheDir);
  await using job = await mountIn(cacheDir);
  await fill(idle, LIMIT_MIB - 12);
  expect(await stage(job, "set")).toMatchObject({ status: 0 });
  const left = await usedMib(idle);
  expect(left + (await usedMib(job))).toBeLessThanOrEqual(LIMIT_MIB);
  expect(left).toBeGreaterThan(32);

  await using late = await mountIn(cacheDir);
  expect((await stage(late, "other")).stderr).toContain("CacheCapacityExceeded");
  // Its manifest has needed a few MiB.
  expect(await usedMib(idle)).toBeGreaterThan(left - 16);
  expect((await l2Stats(job)).pinnedBytes).toBeGreaterThanOrEqual(32 * MIB);
  await expectSameBytes(join(idle.path, "large"), large);
});

test("[CACHE-8, CACHE-6] a pinned cache does not yield", async () => {
  const cacheDir = tempDirectory("shared-");
  await using pinned = await mountIn(cacheDir, "cache_mode=pinned");
  await using job = await mountIn(cacheDir);
  await fill(pinned, LIMIT_MIB - 12);
  expect((await stage(job, "set")).stderr).toContain("CacheCapacityExceeded");
  expect((await l2Stats(pinned)).evictions).toBe(0);
});

test("[CACHE-8] a later mount gets about half of a full cache directory", async () => {
  const cacheDir = tempDirectory("shared-");
  await using first = await mountIn(cacheDir);
  await using second = await mountIn(cacheDir);
  await fill(first, LIMIT_MIB - 12);
  await fill(second, LIMIT_MIB / 2 - 12);
  expect(await usedMib(first)).toBeGreaterThanOrEqual(LIMIT_MIB / 2 - 12);
});
