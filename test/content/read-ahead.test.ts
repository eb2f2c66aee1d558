/** Read-ahead for sequential readers. */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { cleanUp, runOk, TestMount, TestNode } from "../support/harness.ts";
import { cacheStats, storeFile, untilStats } from "../support/mount/l2.ts";

afterAll(cleanUp);

const FILE_MIB = 384;
const BLOCKS_PER_MIB = 16;
const REGION_MIB = 64;
const NO_DISK = ["--cache-l2-max", "0"];

let node: TestNode;
beforeAll(async () => {
  node = await TestNode.start();
  await storeFile(node, "f", FILE_MIB);
});

test("read-ahead continues into the next region before the reader gets there", async () => {
  await using mount = await TestMount.mount(node, { args: NO_DISK });
  await runOk("dd", [`if=${mount.path}/f`, "of=/dev/null", "bs=1M", `count=${REGION_MIB - 6}`, "status=none"]);
  await untilStats(mount, ({ reads }) => reads.misses > (REGION_MIB + 4) * BLOCKS_PER_MIB);
});

test("read-ahead fetches the next records of a stride, and not its gaps", async () => {
  await using mount = await TestMount.mount(node, { args: NO_DISK });
  const firstBlockOfEachMib =
    "import os, sys; fd = os.open(sys.argv[1], os.O_RDONLY); [os.pread(fd, 65536, i << 20) for i in range(1, 41)]";
  await runOk("python3", ["-c", firstBlockOfEachMib, `${mount.path}/f`]);
  await untilStats(mount, ({ reads }) => reads.misses >= 48);
  expect((await cacheStats(mount)).reads.misses).toBe(48);
});

/** Reads the parts of a file alternately, each through its own handle, as a data loader's workers do. */
const STREAMS = `
import os, sys
path, count, mib = sys.argv[1], int(sys.argv[2]), int(sys.argv[3])
fds = [os.open(path, os.O_RDONLY) for _ in range(count)]
for at in range(mib):
    for i, fd in enumerate(fds): assert len(os.pread(fd, 1 << 20, (i * mib + at) << 20)) == 1 << 20
`;

test("many streams share the memory, and do not evict each other's prefetched data", async () => {
  const count = 16;
  await using mount = await TestMount.mount(node, { args: [...NO_DISK, "--cache-l1-max", "64M"] });
  await runOk("python3", ["-c", STREAMS, `${mount.path}/f`, String(count), String(FILE_MIB / count)]);
  const { reads } = await cacheStats(mount);
  expect(reads.misses / (FILE_MIB * BLOCKS_PER_MIB)).toBeWithin(1, 1.25);
});
