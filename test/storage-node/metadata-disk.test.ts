/** Small files, or another process, fill the disk of a node's databases. */

import { afterEach, expect, test } from "bun:test";
import { readdirSync, statSync } from "node:fs";
import { join } from "node:path";
import { MIB } from "#common/protocol/limits.ts";
import { Fixture } from "../fixtures/fixture.ts";
import { giveToNodeUser, inMount, rootsFiles, writeFiles } from "../recovery/site.ts";
import { until } from "../support/deadline.ts";
import { freePort } from "../support/free-port.ts";
import { cleanUp, KISEKI, run, runOk, TestMount, TestNode } from "../support/harness.ts";
import { sampleOf, scrape } from "../support/monitoring/metrics.ts";
import { releaseBinary } from "../support/releases.ts";
import { SCRIPTED_KEYS, ScriptedS3 } from "../support/stores/scripted-s3.ts";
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

const statusOf = async (node: TestNode): Promise<string> =>
  (await run(KISEKI, ["status", "--data-addr", node.addr, "--ca", join(node.dataDir, "pki")])).stdout;
const databaseMib = (node: TestNode): number => statSync(join(node.dataDir, "tenants/t/namespaces/default/shard.db")).size / MIB;

test("[SPACE-9, SPACE-10, SPACE-11] with S3, small files fill the disk: the node says so, restarts, and recovers after deletions", async () => {
  using s3 = new ScriptedS3();
  const [disk, port] = [await memoryDisk("40M"), await freePort()];
  const args = [...s3.args, "--http", `127.0.0.1:${port}`];
  await using node = await TestNode.start({ dataDir: join(disk, "data"), args, env: SCRIPTED_KEYS });
  const first = await TestMount.mount(node);
  expect(await writeSmallFiles(join(first.path, "kept"), 30)).toEqual([]);
  const freeAtFirst = freeMib(disk);
  expect(freeMib(first.path)).toBeLessThan(40);
  expect(await writeSmallFiles(join(first.path, "set"))).toEqual(["write ENOSPC"]);
  expect(databaseMib(node)).toBeGreaterThan(24);
  await first.unmount();

  for (const signal of ["SIGKILL", "SIGTERM", "SIGKILL"] as const) {
    await node.stop(signal);
    await fillDisk(disk);
    await node.restart();
  }
  await using mount = await TestMount.mount(node);
  expect(freeMib(mount.path)).toBe(0);
  const metrics = await scrape(port);
  for (const name of ["disk", "metadata_disk"]) expect(sampleOf(metrics, `kiseki_node_${name}_free_bytes`)).toBe(0);
  const problem = `the metadata disk is full: delete files, or enlarge the filesystem of ${node.dataDir}`;
  expect(await statusOf(node)).toContain(problem);
  expect(node.log()).toContain(problem);
  expect(await countIntact(join(mount.path, "kept"))).toBe(30);

  await deleteTree(join(mount.path, "set"));
  const fillerMib = statSync(join(disk, "filler")).size / MIB;
  await until(() => freeMib(disk) + fillerMib > freeAtFirst - 2, "the space to return");
  expect(await writeSmallFiles(join(mount.path, "again"), 300)).toEqual([]);
  expect(await statusOf(node)).not.toContain("problem");
  await mount.unmount();
  await node.stop();
  await runOk(KISEKI, ["serve", "--verify", "--data-dir", node.dataDir], { env: SCRIPTED_KEYS });
});

test("[SPACE-10] a database of 0.5.0 is rewritten on a full disk when status advises it, and opens after a rollback", async () => {
  const disk = await memoryDisk("128M");
  await using node = await startWithOldDatabase(disk);
  const mount = await TestMount.mount(node);
  const at = (name: string): string => join(mount.path, name);
  expect(await Promise.all([writeSmallFiles(at("many"), 750), writeSmallFiles(at("kept"), 30)])).toEqual([[], []]);
  await node.stop();
  await fillDiskAndReserve(disk, node);
  await node.restart();
  await deleteTree(at("many"));
  await until(async () => /--rewrite-metadata .* 2\d(\.\d)? MiB/.test(await statusOf(node)), "the advice");
  expect(databaseMib(node)).toBeGreaterThan(22);
  await runOk("rm", [join(disk, "filler")]);
  // This start refills the reserve.
  await node.restart();
  await node.stop();
  await fillDisk(disk);
  await node.restart("SIGTERM", ["--rewrite-metadata"]);
  expect(databaseMib(node)).toBeLessThan(2);
  expect(await statusOf(node)).not.toContain("--rewrite-metadata");
  await mount.unmount();

  node.binary = await releaseBinary();
  await node.restart();
  await using again = await TestMount.mount(node);
  expect(await countIntact(join(again.path, "kept"))).toBe(30);
  expect(await writeSmallFiles(join(again.path, "more"), 30)).toEqual([]);
  await again.unmount();
  expect(await node.stopAndVerify()).toMatchObject({ status: 0 });
});

test("a node that root starts in another user's directory leaves no file of root's, even if it is killed", async () => {
  await using node = await (await Fixture.unpack("570f43d-pool")).startNode();
  const credentials = await node.credentials("t");
  await node.stop();
  await giveToNodeUser(node.dataDir);
  await node.restart("SIGTERM", ["--rewrite-metadata"]);
  await inMount(node.addr, credentials, writeFiles("new", 1));
  await node.stop("SIGKILL");
  expect(node.log()).toContain("database rewritten");
  expect(await rootsFiles(node.dataDir)).toBe("");
});

test("[SPACE-9, SPACE-11] a tenant's chunks are on a second disk, and either disk can become full", async () => {
  const [first, second] = [await memoryDisk("128M"), await memoryDisk("32M")];
  await using node = await TestNode.start({ dataDir: join(first, "data"), args: ["--gc-grace", "1s"] });
  let mount = await TestMount.mount(node);
  const write = (name: string, mib: number) =>
    run("dd", ["if=/dev/urandom", `of=${name}`, "bs=1M", `count=${mib}`, "conv=fsync", "status=none"], { cwd: mount.path });
  expect(await write("before", 1)).toMatchObject({ status: 0 });
  await node.stop();
  await runOk("sh", ["-ec", `mv chunks ${second}; ln -s ${second}/chunks .`], { cwd: join(node.dataDir, "tenants/t") });
  await node.restart();
  expect(await write("after", 5)).toMatchObject({ status: 0 });
  expect((await write("large", 40)).stderr).toContain("No space left on device");
  await mount.unmount();
  await fillDisk(second);
  await node.restart();
  mount = await TestMount.mount(node);
  expect((await statusOf(node)).match(/problem .*/g)).toEqual(["problem  the disk is nearly full (chunk storage)"]);

  await fillDisk(first);
  await deleteTree(join(mount.path, "large"));
  await until(() => freeMib(second) > 16, "the chunks to be collected");
  expect((await statusOf(node)).match(/problem [^:\n]*/g)).toEqual(["problem  the metadata disk is full"]);
  await runOk("rm", [join(first, "filler")]);
  expect(await write("again", 8)).toMatchObject({ status: 0 });
  expect(readdirSync(join(second, "chunks/tmp"))).toEqual([]);
  await mount.unmount();
  expect(await node.stopAndVerify()).toMatchObject({ status: 0 });
});
