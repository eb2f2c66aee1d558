/**
 * Applications read correct data despite any fault of the L2 disk. Corrupt, missing or unreadable blocks are fetched from the node. The
 * faults are real, not mocked.
 */

import { afterAll, beforeAll, beforeEach, expect, test } from "bun:test";
import { mkdirSync, readFileSync, renameSync, rmSync, statSync, truncateSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { until } from "../support/deadline.ts";
import { cleanUp, declareFault, runOk, TestMount, TestNode, tempDirectory } from "../support/harness.ts";
import {
  chunkFiles,
  expectSameBytes,
  filesBelow,
  fillL2,
  l2Stats,
  logLines,
  MIB,
  PLAINTEXT_POOL,
  POOL_FORMS,
  poolDirectory,
  storeFile,
  untilIdle,
  untilStats,
} from "../support/mount/l2.ts";
import { FailingDisk, smallDisk } from "../support/node/disk.ts";

afterAll(cleanUp);
beforeEach(declareFault);

/** The file is larger than L1, so no second read is served from L1. */
const L1 = ["--cache-l1-max", "16M"];
const FILE_MIB = 32;
const CHUNKS = FILE_MIB / 4;
/** The disk space used by the trailer of a full chunk. */
const PAGE = 4096;

let node: TestNode;
let expected: string;

beforeAll(async () => {
  node = await TestNode.start();
  expected = await storeFile(node, "file", FILE_MIB);
});

/** Returns a mount that has read the file and has all of it in L2. */
async function filledMount(cacheDir?: string, args: string[] = []): Promise<{ mount: TestMount; file: string }> {
  const mount = await TestMount.mount(node, { args: [...L1, ...args], ...(cacheDir === undefined ? {} : { cacheDir }) });
  const file = join(mount.path, "file");
  await fill(mount, file);
  expect(chunkFiles(mount).length).toBe(CHUNKS);
  return { mount, file };
}

function fill(mount: TestMount, file: string): Promise<void> {
  return fillL2(mount, file, expected, CHUNKS * (4 * MIB + PAGE));
}

/** Reads the file's start on a new mount. Returns the number of blocks in L2, once the read-ahead has arrived and is written too. */
async function cacheStart(mount: TestMount, file: string): Promise<number | undefined> {
  await runOk("dd", [`if=${file}`, "of=/dev/null", "bs=1M", "count=1", "status=none"]);
  const settled = await untilStats(
    mount,
    ({ reads, l2 }) => l2 !== null && l2.insertions > 0 && l2.queued === 0 && l2.insertions + l2.dropped + l2.refused === reads.misses,
  );
  return settled.l2?.insertions;
}

test("a plaintext chunk file holds the data, followed by the CRC32 of id and data, and any padding ends with its length", async () => {
  const { mount, file } = await filledMount(undefined, PLAINTEXT_POOL);
  const padding = Buffer.alloc(PAGE - 4);
  padding.writeUInt32LE(4 * MIB, padding.length - 4);
  for (const path of chunkFiles(mount)) {
    const bytes = readFileSync(path);
    expect(statSync(path).mode & 0o777).toBe(0o600);
    // Only a chunk that arrived in one piece is padded.
    expect(["", padding.toString("hex")]).toContain(bytes.toString("hex", 4 * MIB + 4));
    const id = Buffer.from(path.slice(-64), "hex");
    expect(bytes.readUInt32LE(4 * MIB)).toBe(Bun.hash.crc32(Buffer.concat([id, bytes.subarray(0, 4 * MIB)])));
  }
  await expectSameBytes(file, expected);
  expect((await l2Stats(mount)).faults).toEqual({});
  await untilStats(mount, ({ reads }) => reads.l2Hits > 0);
  await mount.unmount();
  expect(filesBelow(mount.cacheDir).map((path) => path.split("/").at(-1))).toEqual(["node.lock"]);
});

test.each(POOL_FORMS)("[CACHE-5] flipped bytes of %s chunks are detected, counted, and logged at a limited rate", async (_, args) => {
  const { mount, file } = await filledMount(undefined, args);
  for (const path of chunkFiles(mount)) {
    const bytes = readFileSync(path);
    bytes[MIB + 7] = (bytes[MIB + 7] ?? 0) ^ 1;
    writeFileSync(path, bytes);
  }
  await expectSameBytes(file, expected);
  const { faults, outOfUse } = await l2Stats(mount);
  expect(faults).toEqual({ crc: CHUNKS });
  expect(outOfUse).toBeNull();
  expect(logLines(mount, "disk cache: ").length).toBe(1);
  // The corrupt blocks have been fetched and cached again.
  await fill(mount, file);
  await expectSameBytes(file, expected);
  expect((await l2Stats(mount)).faults).toEqual({ crc: CHUNKS });
  await mount.unmount();
});

test("[CACHE-5] chunk files with swapped names are detected", async () => {
  const { mount, file } = await filledMount();
  const [one, other] = chunkFiles(mount) as [string, string];
  const bytes = readFileSync(one);
  writeFileSync(one, readFileSync(other));
  writeFileSync(other, bytes);
  await expectSameBytes(file, expected);
  expect((await l2Stats(mount)).faults).toEqual({ crc: 2 });
  await mount.unmount();
});

test("[CACHE-5] truncated and deleted chunk files are detected", async () => {
  const { mount, file } = await filledMount();
  const [one, other, third] = chunkFiles(mount) as [string, string, string];
  truncateSync(one, 2 * MIB);
  truncateSync(other, 0);
  rmSync(third);
  await expectSameBytes(file, expected);
  // A deleted file is still readable through an open descriptor.
  const { short, missing = 0, ...others } = (await l2Stats(mount)).faults;
  expect({ short, others }).toEqual({ short: 2, others: {} });
  expect(missing).toBeLessThanOrEqual(1);
  await mount.unmount();
});

test("[CACHE-5] repeated faults disable the disk cache for the session, with one log line", async () => {
  const { mount, file } = await filledMount();
  for (let round = 0; round < 3; round++) {
    for (const path of chunkFiles(mount)) truncateSync(path, 0);
    await expectSameBytes(file, expected);
    if ((await l2Stats(mount)).outOfUse !== null) break;
    await fill(mount, file);
  }
  const { faults, outOfUse } = await l2Stats(mount);
  expect(outOfUse).toContain("too many faults");
  expect(faults).toEqual({ short: 16 });
  expect(logLines(mount, "the disk cache is disabled for this session").length).toBe(1);
  await expectSameBytes(file, expected);
  expect((await l2Stats(mount)).faults).toEqual({ short: 16 });
  await mount.unmount();
});

test("[CACHE-5] the pool's directory is moved and deleted under the mount", async () => {
  const { mount, file } = await filledMount();
  // The mount restores a deleted pool at any moment, but not a moved one, whose faults it has to count.
  const moved = `${poolDirectory(mount)}.moved`;
  renameSync(poolDirectory(mount), moved);
  await expectSameBytes(file, expected);
  await expectSameBytes(file, expected);
  const other = await TestMount.mount(node);
  const fresh = join(tempDirectory("data-"), "fresh");
  await runOk("sh", ["-c", `head -c 20000000 /dev/urandom > ${fresh}; cp ${fresh} ${other.path}/fresh-folder`]);
  await other.unmount();
  await expectSameBytes(join(mount.path, "fresh-folder"), fresh);
  expect((await untilIdle(mount)).l2?.faults.missing).toBeGreaterThan(0);
  expect(logLines(mount, "disk cache: ").length).toBeGreaterThan(0);
  rmSync(moved, { recursive: true });
  await expectSameBytes(file, expected);
  await until(async () => logLines(mount, "it restarts empty").length > 0 && (await l2Stats(mount)).outOfUse === null, "the pool's repair");
  await fill(mount, file);
  expect(chunkFiles(mount)).not.toEqual([]);
  await mount.unmount();
});

const EXHAUST_INODES = `
import errno, itertools, os, sys
try:
    for n in itertools.count(): os.mknod(f"{sys.argv[1]}/{n}")
except OSError as error:
    assert error.errno == errno.ENOSPC, error
`;

test("[CACHE-5] another process fills the disk", async () => {
  const disk = await smallDisk("160M");
  const mount = await TestMount.mount(node, { args: L1, cacheDir: join(disk, "cache") });
  const file = join(mount.path, "file");
  // The cache holds a slab from here on.
  const before = await cacheStart(mount, file);
  await runOk("sh", ["-c", `dd if=/dev/zero of=${disk}/filler bs=1M status=none 2>/dev/null || true`]);
  await expectSameBytes(file, expected);
  const { l2 } = await untilIdle(mount);
  expect({ insertions: l2?.insertions, faults: l2?.faults }).toEqual({ insertions: before, faults: {} });
  await mount.unmount();
});

test("[CACHE-5] a disk that runs out of inodes", async () => {
  const disk = await smallDisk("160M");
  const mount = await TestMount.mount(node, { args: L1, cacheDir: join(disk, "cache") });
  const file = join(mount.path, "file");
  await cacheStart(mount, file);
  mkdirSync(join(disk, "filler"));
  await runOk("python3", ["-c", EXHAUST_INODES, join(disk, "filler")]);
  // The rest of the first chunk needs no inode, and may be all that the first pass queues.
  for (let pass = 0; pass < 2; pass++) {
    await expectSameBytes(file, expected);
    await untilIdle(mount);
  }
  const { faults } = await l2Stats(mount);
  expect(Object.keys(faults)).toEqual(["no_space"]);
  expect(logLines(mount, "disk cache: ").length).toBe(1);
  // With free space again, the cache fills.
  await runOk("rm", ["-r", join(disk, "filler")]);
  const before = (await l2Stats(mount)).insertions;
  await until(async () => {
    await expectSameBytes(file, expected);
    return (await l2Stats(mount)).insertions > before;
  }, "a read to fill the cache");
  await mount.unmount();
});

test("[CACHE-5] a disk that becomes read-only is still read, but no longer written", async () => {
  const disk = await smallDisk("160M");
  const { mount, file } = await filledMount(join(disk, "cache"));
  await runOk("sync", ["-f", disk]);
  // As ext4 does by itself when its journal fails (ext4(5), errors=remount-ro).
  await runOk("mount", ["-o", "remount,abort", disk]);
  await expectSameBytes(file, expected);
  const stats = await untilStats(mount, ({ reads }) => reads.l2Hits > 0);
  expect(stats.l2?.outOfUse ?? null).toBeNull();
  const other = await TestMount.mount(node);
  await runOk("sh", ["-c", `head -c 20000000 /dev/urandom > ${other.path}/fresh`]);
  await runOk("cmp", [join(mount.path, "fresh"), join(other.path, "fresh")]);
  expect((await untilStats(mount, ({ l2 }) => l2?.outOfUse !== null)).l2?.outOfUse).toContain("writes are disabled");
  expect(logLines(mount, "writes to the disk cache are disabled for this session").length).toBe(1);
  await expectSameBytes(file, expected);
  await other.unmount();
  await mount.unmount();
});

test("[CACHE-5] a disk that can't be read", async () => {
  const disk = await FailingDisk.create("160M");
  mkdirSync(join(disk.path, "cache"), { mode: 0o700 });
  const { mount, file } = await filledMount(join(disk.path, "cache"));
  await runOk("sync", ["-f", disk.path]);
  const ranges = await Promise.all(chunkFiles(mount).map((path) => disk.rangesOf(path)));
  disk.fail("reads", ranges.flat());
  await expectSameBytes(file, expected);
  disk.heal();
  expect((await l2Stats(mount)).faults).toEqual({ io: CHUNKS });
  await fill(mount, file);
  await expectSameBytes(file, expected);
  await mount.unmount();
});
