/** L2 eviction when applications read more data than fits. */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { join } from "node:path";
import { until } from "../support/deadline.ts";
import { cleanUp, runOk, TestMount, TestNode } from "../support/harness.ts";
import { untilIdle } from "../support/mount/l2.ts";
import { controlOf, poolOf } from "../support/mount/staging.ts";

const MIB = 1 << 20;
const BLOCK_BYTES = 65_536;
const POOL_MIB = 96;
const HOT_MIB = 60;
const SCAN_MIB = 320;

let node: TestNode;
beforeAll(async () => {
  node = await TestNode.start();
  await using writer = await TestMount.mount(node);
  await runOk("dd", ["if=/dev/urandom", `of=${join(writer.path, "hot")}`, "bs=1M", `count=${HOT_MIB}`]);
  await runOk("dd", ["if=/dev/urandom", `of=${join(writer.path, "scan")}`, "bs=1M", `count=${SCAN_MIB}`]);
  await writer.unmount();
});
afterAll(cleanUp);

const statsOf = (mount: TestMount) => controlOf(poolOf(mount)).stats();

/** Reads a file, bypassing the page cache, and waits for L2's writes. Returns the fraction of its blocks that came from L2. */
async function read(mount: TestMount, name: string, mib: number): Promise<number> {
  const path = join(mount.path, name);
  const before = (await statsOf(mount)).reads.l2Hits;
  await runOk("dd", [`if=${path}`, "of=/dev/null", "bs=1M"]);
  await runOk("dd", [`if=${path}`, "iflag=nocache", "count=0"]);
  return (((await untilIdle(mount)).reads.l2Hits - before) * BLOCK_BYTES) / (mib * MIB);
}

test("[CACHE-2] a frequently read file survives a scan of three times the pool's size, and the scan writes little to the disk", async () => {
  await using mount = await TestMount.mount(node, { args: ["-o", `cache_l1_max=16M,cache_l2_max=${POOL_MIB}M`] });
  let hits = 0;
  // L2 skips blocks that arrive faster than it can write them. A chunk that is still being filled does not count as reused.
  await until(async () => {
    const { misses } = (await statsOf(mount)).reads;
    hits = await read(mount, "hot", HOT_MIB);
    return (await statsOf(mount)).reads.misses === misses;
  }, "a read without a miss");
  expect(hits).toBeGreaterThanOrEqual(0.8);
  const before = await statsOf(mount);
  await read(mount, "scan", SCAN_MIB);
  const after = await statsOf(mount);
  expect(after.l2.bytes).toBeLessThanOrEqual(POOL_MIB * MIB);
  // The scan fills the free space first. After that, L2 admits only one chunk in several.
  const free = before.l2.maxBytes - before.l2.bytes;
  expect((after.l2.insertions - before.l2.insertions) * BLOCK_BYTES).toBeLessThan(free + 0.4 * SCAN_MIB * MIB);
  expect(await read(mount, "hot", HOT_MIB)).toBeGreaterThanOrEqual(hits - 0.15);
  expect((await statsOf(mount)).l2.faults).toEqual(before.l2.faults);
});

test("[CACHE-3] a file larger than the pool is partly served from it on every read", async () => {
  await using mount = await TestMount.mount(node, { args: ["-o", `cache_l1_max=16M,cache_l2_max=${POOL_MIB}M`] });
  // L2 skips blocks that arrive faster than it can write them, so the disk's speed decides how many passes fill the pool.
  await until(async () => {
    await read(mount, "scan", SCAN_MIB);
    return (await statsOf(mount)).l2.refused > 0;
  }, "a full pool");
  await read(mount, "scan", SCAN_MIB);
  // Of 320 MiB, 96 fit.
  expect(await read(mount, "scan", SCAN_MIB)).toBeGreaterThan(0.15);
});
