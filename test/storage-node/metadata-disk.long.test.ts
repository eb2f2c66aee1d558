/** Full metadata disks in a cluster, during writes, and as release 0.5.0 left them. */

import { afterEach, expect, test } from "bun:test";
import { readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { TestCluster } from "../support/cluster/test-cluster.ts";
import { until } from "../support/deadline.ts";
import { cleanUp, KISEKI, run, runOk, TestMount, TestNode } from "../support/harness.ts";
import { openBehindSums, shardFile } from "../support/node/corrupt-shard.ts";
import { smallDisk } from "../support/node/disk.ts";
import {
  countIntact,
  deleteTree,
  fillDisk,
  fillDiskAndReserve,
  freeMib,
  memoryDisk,
  startWithOldDatabase,
  writeSmallFiles,
} from "./small-files.ts";

afterEach(cleanUp);

test("[SPACE-9, SPACE-10, SPACE-11] a cluster whose disks are all full restarts, names them, and recovers after deletions", async () => {
  const shared = await memoryDisk("32M");
  const cluster = await TestCluster.start({ names: [], init: ["--chunks", join(shared, "chunks")] });
  const disks = [await memoryDisk("20M"), await memoryDisk("20M")];
  const nodes: TestNode[] = [];
  for (const [i, disk] of disks.entries())
    nodes.push(await TestNode.start({ dataDir: join(disk, "data"), args: ["--cluster", cluster.file, "--node-id", `n${i}`] }));
  const site = { addr: nodes.map(({ addr }) => addr).join(), credentials: (tenant: string) => nodes[0].credentials(tenant) };
  const first = await TestMount.mount(site);
  expect(await writeSmallFiles(join(first.path, "kept"), 30)).toEqual([]);
  await runOk("sh", ["-c", "mkdir set; head -c 8M /dev/urandom > set/large"], { cwd: first.path });
  await cluster.untilHealthy();
  expect(await writeSmallFiles(join(first.path, "set/half"), 210)).toEqual([]);
  expect(await writeSmallFiles(join(first.path, "set"))).toEqual(["write ENOSPC"]);
  await first.unmount();
  for (const node of nodes) await node.stop();
  // A new owner keeps the uploads of the last hour for 10 minutes.
  await runOk("find", [join(shared, "chunks/t"), "-type", "f", "-exec", "touch", "-d", "yesterday", "{}", "+"]);
  for (const disk of [...disks, shared]) await fillDisk(disk);
  await Promise.all(nodes.map((node) => node.restart()));
  const fullDisks = async () => (await cluster.status())?.problems.filter((problem) => problem.includes("the metadata disk is full"));
  await until(async () => (await fullDisks())?.length === 2, "both disks to be reported");

  await using mount = await TestMount.mount(site);
  expect(await countIntact(join(mount.path, "kept"))).toBe(30);
  await deleteTree(join(mount.path, "set/half"));
  await deleteTree(join(mount.path, "set"));
  await until(() => disks.every((disk) => freeMib(disk) > 7) && freeMib(shared) > 6, "the space to return");
  expect(await writeSmallFiles(join(mount.path, "again"), 30)).toEqual([]);
  await cluster.untilHealthy();
}, 600_000);

test.each([
  ["ext4", smallDisk],
  ["tmpfs", memoryDisk],
])("[SPACE-9] another process fills %s during writes, and the node is killed", async (_, createDisk) => {
  const disk = await createDisk("512M");
  await using node = await TestNode.start({ dataDir: join(disk, "data") });
  await using mount = await TestMount.mount(node);
  expect(await writeSmallFiles(join(mount.path, "kept"), 30)).toEqual([]);
  expect(await writeSmallFiles(join(mount.path, "set"), 2_100)).toEqual([]);
  const [errors] = await Promise.all([writeSmallFiles(join(mount.path, "set/more")), fillDisk(disk)]);
  for (const error of errors) expect(error).toEndWith("ENOSPC");
  await node.kill();
  await fillDisk(disk);
  await node.restart();
  await deleteTree(join(mount.path, "set"));
  await until(() => freeMib(mount.path) > 2, "the space to return");
  await mount.unmount();
  await using again = await TestMount.mount(node);
  expect(await countIntact(join(again.path, "kept"))).toBe(30);
  await again.unmount();
  expect(await node.stopAndVerify()).toMatchObject({ status: 0 });
});

/** Adds a WAL whose checkpoint must extend the database by 15 MB. */
function leaveLargeWal(shard: string): void {
  const db = openBehindSums(shard);
  db.run("PRAGMA wal_autocheckpoint=0; CREATE TABLE filler AS SELECT randomblob(15000000); DROP TABLE filler");
  const files = [shard, `${shard}-wal`].map((path) => [path, readFileSync(path)] as const);
  db.close(true);
  for (const [path, content] of files) writeFileSync(path, content);
}

test("[SPACE-9] with a WAL that could not be checkpointed, as 0.5.0 left it, a node serves reads, and recovers once the disk has grown", async () => {
  const disk = await memoryDisk("64M");
  await using node = await startWithOldDatabase(disk);
  const first = await TestMount.mount(node);
  expect(await writeSmallFiles(join(first.path, "kept"), 30)).toEqual([]);
  expect(await writeSmallFiles(join(first.path, "many"), 300)).toEqual([]);
  await first.unmount();
  await node.stop();
  leaveLargeWal(shardFile(node));
  await fillDiskAndReserve(disk, node);
  await node.restart();
  await using mount = await TestMount.mount(node);
  expect(await countIntact(join(mount.path, "kept"))).toBe(30);
  await runOk("mount", ["-o", "remount,size=128M", disk]);
  await until(async () => (await run("rm", ["-r", join(mount.path, "many")])).status === 0, "deletions to work");
  const status = () => run(KISEKI, ["status", "--data-addr", node.addr, "--ca", join(node.dataDir, "pki")]);
  await until(async () => /shrink the databases by 2\d/.test((await status()).stdout), "the records to be deleted");
  await node.restart("SIGTERM", ["--rewrite-metadata"]);
  expect(await countIntact(join(mount.path, "kept"))).toBe(30);
  await runOk("rm", [join(disk, "filler")]);
  await until(() => freeMib(disk) > 100, "the space to return");
  await mount.unmount();
  expect(await node.stopAndVerify()).toMatchObject({ status: 0 });
});
