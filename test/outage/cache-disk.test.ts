/** A cache disk that is full, or that hangs: its filesystem is frozen, which blocks every write, and a chunk file is a FIFO, which blocks its reader. */
import { afterAll, beforeEach, expect, test } from "bun:test";
import { closeSync, constants, openSync, rmSync, statfsSync } from "node:fs";
import { join } from "node:path";
import { kiseki } from "../support/cli.ts";
import { cleanUp, declareFault, runOk, TestMount, TestNode } from "../support/harness.ts";
import { chunkFiles, expectSameBytes, filesBelow, l2Stats, MIB, storeFile, untilStats } from "../support/mount/l2.ts";
import { mountProcessEnded } from "../support/mount/mount-processes.ts";
import { smallDisk } from "../support/node/disk.ts";
import { onCleanUp } from "../support/resources.ts";

afterAll(cleanUp);
beforeEach(declareFault);

test("[CACHE-10] while the cache disk hangs, reads go to the node, and writes, status and umount return", async () => {
  const node = await TestNode.start();
  const small = await storeFile(node, "small", 1);
  // Each fits into L1: a pass over a larger file evicts nothing.
  const fillers = { a: await storeFile(node, "a", 12), b: await storeFile(node, "b", 12) };
  const disk = await smallDisk("200M");
  const thaw = () => void Bun.spawnSync(["fsfreeze", "--unfreeze", disk]);
  const mount = await TestMount.mount(node, { args: ["--cache-l1-max", "16M"], cacheDir: join(disk, "cache") });
  onCleanUp({ end: thaw, endNow: thaw });
  await expectSameBytes(join(mount.path, "small"), small);
  // The blocks count as inserted before the chunk's trailer is written.
  await untilStats(mount, ({ l2 }) => l2?.insertions === MIB / 65_536 && l2.queued === 0);
  const [chunk = ""] = chunkFiles(mount);
  rmSync(chunk);
  await runOk("mkfifo", [chunk]);
  await runOk("fsfreeze", ["--freeze", disk]);

  // This evicts the small file from L1, and needs space in L2.
  for (const [name, expected] of Object.entries(fillers)) await expectSameBytes(join(mount.path, name), expected);
  const write = () => runOk("dd", ["if=/dev/urandom", `of=${join(mount.path, "new")}`, "bs=1M", "count=2", "conv=fsync", "status=none"]);
  await write();
  await expectSameBytes(join(mount.path, "small"), small);
  await write();
  expect(await l2Stats(mount)).toMatchObject({ faults: { timeout: 1 }, outOfUse: "the cache disk has not responded for 5 s" });
  expect((await kiseki(["status", mount.path])).stdout).toContain("the cache disk has not responded");

  const writer = openSync(chunk, constants.O_RDWR);
  await untilStats(mount, ({ l2 }) => l2?.outOfUse === null);
  closeSync(writer);
  const { status, stdout, stderr } = await kiseki(["umount", mount.path]);
  expect([status, stdout]).toEqual([0, `${mount.path}: flushed and unmounted\n`]);
  expect(stderr).toContain("does not respond");
  thaw();
  expect(await mountProcessEnded(mount.path, 60_000)).toBe(true);
  expect(filesBelow(join(mount.cacheDir, "t"))).toEqual([]);
});

test("[STAGE-5] staging on a cache disk that others have filled names that remedy, and succeeds after it", async () => {
  const node = await TestNode.start();
  await storeFile(node, "set", 1);
  const disk = await smallDisk("200M");
  const mount = await TestMount.mount(node, { cacheDir: join(disk, "cache") });
  const stage = () => kiseki(["stage", join(mount.path, "set")]);
  const { bavail, bsize } = statfsSync(disk);
  await runOk("fallocate", ["--length", String(bavail * bsize - 5 * MIB), join(disk, "other")]);
  expect(await stage()).toMatchObject({ status: 1, stderr: expect.stringContaining("free space on the cache disk") });
  rmSync(join(disk, "other"));
  await runOk("sync", ["--file-system", disk]);
  expect((await stage()).status).toBe(0);
});
