/** The disk of a tenant's chunks is not mounted. A bind mount stands for the disk. */

import { afterEach, beforeEach, expect, test } from "bun:test";
import { mkdirSync, readdirSync } from "node:fs";
import { join } from "node:path";
import { chunkFiles, newDirectory, refused, Site, serveOnce } from "../recovery/site.ts";
import { until } from "../support/deadline.ts";
import { cleanUp, declareFault, KISEKI, onCleanUp, run, runOk, TestMount, TestNode, tempDirectory } from "../support/harness.ts";
import { connect, identityIn, outcomeOf } from "../support/node/modified-client.ts";

afterEach(cleanUp);
beforeEach(declareFault);

const MISSING = refused("the chunks are not there; mount their disk");
const [STORED, NEW] = [1, 2].map((byte) => new Uint8Array(32).fill(byte));
const UPLOAD = { body: [new Uint8Array(100)] };

function diskFor(mountpoint: string) {
  const device = tempDirectory("device-");
  const unmount = (): void => void Bun.spawnSync(["umount", "-l", mountpoint]);
  onCleanUp({ end: unmount, endNow: unmount });
  return { device, unmount, mount: () => runOk("mount", ["--bind", device, mountpoint]) };
}

/** A stopped node whose tenant t has one file of this size. */
async function nodeWithFile(bytes: number): Promise<TestNode> {
  const node = await TestNode.start();
  await using mount = await TestMount.mount(node);
  await runOk("sh", ["-c", `head -c ${bytes} /dev/urandom > file`], { cwd: mount.path });
  await mount.unmount();
  await node.stop();
  return node;
}

test.each([
  ["a link to the mountpoint", "mv chunks/* $DEVICE; rmdir chunks; ln -s $AT chunks", false],
  ["a link to a directory of the disk", "mv chunks $DEVICE; ln -s $AT/chunks chunks", false],
  ["a mountpoint", "mv chunks/* $DEVICE", true],
])("[NODE-15] a node does not start without the disk, if chunks is %s", async (_, move, isMountpoint) => {
  await using node = await nodeWithFile(1);
  const tenant = join(node.dataDir, "tenants/t");
  const at = isMountpoint ? join(tenant, "chunks") : tempDirectory("mountpoint-");
  const disk = diskFor(at);
  await runOk("sh", ["-ec", move], { cwd: tenant, env: { DEVICE: disk.device, AT: at } });
  expect([await serveOnce(node.dataDir, []), readdirSync(at)]).toMatchObject([MISSING, []]);
  await disk.mount();
  await node.restart();
  expect(await node.stopAndVerify()).toMatchObject({ status: 0 });
});

test("[NODE-15] the directories that 0.10.0 left in a mountpoint are not the disk; an empty disk can replace a lost one", async () => {
  await using node = await nodeWithFile(100_000);
  const at = tempDirectory("mountpoint-");
  await runOk("sh", ["-ec", `rm chunks/*/*; mv chunks/* ${at}; rmdir chunks; ln -s ${at} chunks`], {
    cwd: join(node.dataDir, "tenants/t"),
  });
  const start = await serveOnce(node.dataDir, []);
  expect(start).toMatchObject(MISSING);
  mkdirSync(/create the directory (.*)/.exec(start.stderr)?.[1] ?? "");
  await node.restart();
});

test.each(["single node", "cluster"])("[NODE-15] a %s and its chunk server use no copy that an unmount uncovers", async (kind) => {
  const site = kind === "cluster" ? await Site.create(["--replicas", "1"]) : null;
  const servers = ["--chunk-servers", "1"];
  await using node = await (site?.start("a", newDirectory(), servers) ?? TestNode.start({ args: servers }));
  const identity = identityIn(await node.credentials("t"));
  await (await connect(node.addr, identity)).call("chunkPut", { id: STORED }, UPLOAD);
  await node.stop();
  const chunks = site === null ? join(node.dataDir, "tenants/t/chunks") : join(site.chunks, "t");
  const disk = diskFor(chunks);
  await runOk("cp", ["-aT", chunks, disk.device]);
  await disk.mount();
  await node.restart();
  const clients = [await connect(node.addr, identity), await connect(node.serverAddr(0), identity, { role: "chunks" })];
  const outcomes = async (): Promise<string[]> => {
    const found = [await outcomeOf(clients[0].call("chunkVerify", { id: NEW }))];
    for (const client of clients) found.push(await outcomeOf(client.call("chunkPut", { id: NEW }, UPLOAD)));
    return found;
  };

  disk.unmount();
  expect([await outcomes(), chunkFiles(chunks).length]).toEqual([["io", "io", "io"], 1]);
  const status = () => run(KISEKI, ["status", "--data-dir", node.dataDir]);
  await until(async () => (await status()).stdout.includes("a disk with chunks is missing"), "the status to fail");
  await disk.mount();
  expect((await outcomes()).slice(1)).toEqual(["ok", "ok"]);
  if (site !== null) return;
  await node.stop();
  disk.unmount();
  expect(await serveOnce(node.dataDir, [])).toMatchObject(MISSING);
});
