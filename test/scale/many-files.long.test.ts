/**
 * The mount process's resource use with many locked files, written files and extended attributes: the figures of docs/internals/COSTS.md.
 */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { join } from "node:path";
import { cleanUp, runOk, TestMount, TestNode } from "../support/harness.ts";

const TIMEOUT_MS = 900_000;
/** cache_l1_max and the 150 MiB of docs/use/MOUNT.md. */
const MEMORY_MIB = 256 + 150;
/** For each open file: docs/internals/COSTS.md. */
const FILE_MIB = 8 / 1_024;

let node: TestNode;
beforeAll(async () => {
  node = await TestNode.start();
});
afterAll(cleanUp);

test.each([
  ["locks", 4_000],
  ["locks", 40_000],
  ["writes", 3_000],
  ["writes", 30_000],
  ["xattrs", 500],
  ["xattrs", 5_000],
])(
  "%s at a size of %d stay within the documented memory",
  async (workload, count) => {
    await using mount = await TestMount.mount(node);
    const directory = join(mount.path, `${workload}-${count}`);
    await runOk("mkdir", [directory]);
    const command = [join(import.meta.dir, "workloads.py"), workload, directory, String(count), String(mount.pid)];
    const { cpuUs, peakMib } = JSON.parse(await runOk("python3", command, { timeoutMs: TIMEOUT_MS }));
    console.log(`${workload} ${count}: ${cpuUs} us of CPU an operation, ${peakMib} MiB`);
    expect(peakMib).toBeLessThan(MEMORY_MIB + count * FILE_MIB);
  },
  TIMEOUT_MS,
);
