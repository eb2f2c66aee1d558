/** A node whose cache disk hangs serves from the store. */
import { afterAll, beforeAll, beforeEach, expect, test } from "bun:test";
import { randomBytes } from "node:crypto";
import { existsSync, readdirSync } from "node:fs";
import { startTicksOf } from "#common/process/system/start-ticks.ts";
import { MIB } from "#common/protocol/limits.ts";
import { until } from "../support/deadline.ts";
import { cleanUp, declareFault, KISEKI, onCleanUp, runOk, TestNode, tempDirectory } from "../support/harness.ts";
import { isMounted } from "../support/mount/test-mount.ts";
import { smallDisk } from "../support/node/disk.ts";
import { S3_START_MS, TestS3 } from "../support/stores/test-s3.ts";
import { expectFile, store, TWO_SERVERS } from "./traffic.ts";

const STALLED = "the cache disk has not responded";
const [cold, warm] = [0, 1].map(() => randomBytes(12 * MIB));
const cachedBytes = (disk: string): number =>
  readdirSync(disk, { recursive: true })
    .filter((path) => /\/t\/[0-9a-f]{64}$/.test(String(path)))
    .reduce((sum, path) => sum + Bun.file(`${disk}/${path}`).size, 0);
let s3: TestS3;

beforeAll(async () => {
  s3 = await TestS3.start();
}, S3_START_MS);
afterAll(cleanUp);
beforeEach(declareFault);

test.concurrent.each([
  ["with", TWO_SERVERS],
  ["without", []],
])("[SERVER-6] a node %s chunk servers reads, writes, restarts and shreds while its cache disk is frozen", async (name, servers) => {
  const disk = await smallDisk("200M");
  // The cache is full, so the node has to evict.
  const options = { args: [...s3.args(name), ...servers, "--chunk-cache-dir", disk, "--chunk-cache-max", "17M"], env: s3.environment };
  const node = await TestNode.start(options);
  await store(node, "warm", warm);
  await expectFile(node, "warm", warm);
  await until(() => cachedBytes(disk) > warm.length);
  {
    const thaw = () => void Bun.spawnSync(["fsfreeze", "--unfreeze", disk]);
    onCleanUp({ end: thaw, endNow: thaw });
    using _frozen = { [Symbol.dispose]: thaw };
    await runOk("fsfreeze", ["--freeze", disk]);
    await store(node, "cold", cold);
    await expectFile(node, "cold", cold);
    await until(() => node.log().includes(STALLED));
    await expectFile(node, "warm", warm);
    expect(node.log()).not.toContain("a chunk server has ended");

    process.kill(node.pid, "SIGTERM");
    // The threads that wait for the frozen disk cannot exit.
    await until(() => startTicksOf(node.pid) === null, "the main thread to exit");
    const samePorts = ["--listen", node.addr, ...(servers.length === 0 ? [] : ["--chunk-server-port", node.serverAddr(0).split(":")[1]])];
    await TestNode.start({ ...options, dataDir: node.dataDir, args: [...options.args, ...samePorts] });
    await expectFile(node, "cold", cold);
    await runOk(KISEKI, ["tenant", "shred", "t", "--yes", "--data-addr", node.addr, "--credentials", await node.credentials("t")]);
  }
  const own = readdirSync(disk).find((entry) => entry.startsWith("chunk-cache."));
  await until(() => !existsSync(`${disk}/${own}/t`));
});

test.concurrent("[SERVER-6] a node starts although every call on its cache disk hangs, and uses the disk once it responds", async () => {
  const [lower, upper, work, disk] = ["lower-", "upper-", "work-", "disk-"].map((name) => tempDirectory(name));
  const server = Bun.spawn(["fuse-overlayfs", "-f", "-o", `lowerdir=${lower},upperdir=${upper},workdir=${work}`, disk], {
    stderr: "ignore",
  });
  const end = (): void => {
    server.kill("SIGKILL");
    Bun.spawnSync(["umount", "-l", disk]);
  };
  onCleanUp({ end, endNow: end });
  await until(() => isMounted(disk));
  server.kill("SIGSTOP");
  const args = [...s3.args("start"), ...TWO_SERVERS, "--chunk-cache-dir", disk];
  const node = await TestNode.start({ args, env: s3.environment, startTimeoutMs: 60_000 });
  expect(node.log()).toContain(STALLED);
  await store(node, "cold", cold);
  await expectFile(node, "cold", cold);
  server.kill("SIGCONT");
  await until(() => expectFile(node, "cold", cold).then(() => cachedBytes(upper) > cold.length));
});
