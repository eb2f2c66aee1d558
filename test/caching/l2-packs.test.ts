/** Small files that are read together share the files of L2. src/client/cache/disk/disk-cache.test.ts covers their eviction and faults. */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { randomBytes } from "node:crypto";
import { mkdirSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { kiseki } from "../support/cli.ts";
import { cleanUp, runOk, TestMount, TestNode, tempDirectory } from "../support/harness.ts";
import { cacheStats, chunkFiles, filesBelow, l2Stats, POOL_FORMS, untilIdle } from "../support/mount/l2.ts";

afterAll(cleanUp);

/** Together they exceed L1. */
const FILES = 240;
const FILE_BYTES = 110_000;
const L1 = ["--cache-l1-max", "16M"];

let node: TestNode;
let expected: string;

beforeAll(async () => {
  node = await TestNode.start();
  expected = tempDirectory("expected-");
  for (let file = 0; file < FILES; file++) writeFileSync(join(expected, `${file}`), randomBytes(FILE_BYTES));
  const writer = await TestMount.mount(node);
  mkdirSync(join(writer.path, "data"));
  await runOk("cp", ["-r", `${expected}/.`, join(writer.path, "data")]);
  await writer.unmount();
});

const EPOCH = `
import os, random, sys
from concurrent.futures import ThreadPoolExecutor
def compare(name):
    with open(f"{sys.argv[1]}/{name}", "rb") as file, open(f"{sys.argv[2]}/{name}", "rb") as expected:
        assert file.read() == expected.read(), name
        os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
names = sorted(os.listdir(sys.argv[2]))
random.Random(1).shuffle(names)
list(ThreadPoolExecutor(8).map(compare, names))`;

async function epoch(mount) {
  await runOk("python3", ["-c", EPOCH, join(mount.path, "data"), expected]);
}

/** L2 skips blocks that arrive too fast, so it can take several epochs. */
async function fill(mount) {
  for (let round = 0; round < 20 && (await l2Stats(mount)).entries < FILES; round++) {
    await epoch(mount);
    await untilIdle(mount);
  }
  expect(await l2Stats(mount)).toMatchObject({ entries: FILES, faults: {} });
}

async function expectEpochFromL2(mount) {
  const before = (await cacheStats(mount)).reads;
  await epoch(mount);
  const { reads, l2 } = await cacheStats(mount);
  expect([reads.misses, l2?.faults]).toEqual([before.misses, {}]);
  expect(reads.l2Hits).toBeGreaterThan(before.l2Hits);
}

test.each(POOL_FORMS)("%s packs serve the next epoch, also after a live upgrade, and go with the mount", async (_, args) => {
  const mount = await TestMount.mount(node, { args: [...L1, ...args] });
  await fill(mount);
  expect(chunkFiles(mount).some((file) => file.endsWith(".pack"))).toBe(true);
  await expectEpochFromL2(mount);
  expect(await kiseki(["mount", "--replace", mount.path])).toMatchObject({ status: 0 });
  await expectEpochFromL2(mount);
  await mount.unmount();
  expect(filesBelow(join(mount.cacheDir, "t"))).toEqual([]);
});
