/** Reports on a running mount: kiseki status, stats and profile. */

import { afterAll, beforeAll, expect, test } from "bun:test";
import { join } from "node:path";
import { kiseki } from "../support/cli.ts";
import { until } from "../support/deadline.ts";
import { cleanEnvironment, cleanUp, isMounted, KISEKI, runOk, TestMount, TestNode, tempDirectory } from "../support/harness.ts";
import { killClient, untilDead } from "../support/mount/mount-processes.ts";

/** A dead node is detected within a second or two. */
const TIMEOUT_MS = 60_000;

let node: TestNode;
let mount: TestMount;
beforeAll(async () => {
  node = await TestNode.start();
  mount = await TestMount.mount(node);
});
afterAll(cleanUp);

async function response<T>(args: readonly string[]): Promise<T> {
  const { status, stdout, stderr } = await kiseki([...args, "--json"]);
  expect({ status, stderr }).toEqual({ status: 0, stderr: "" });
  return JSON.parse(stdout) as T;
}

test("status names the node, tenant, session and versions of a healthy mount, and exits 0", async () => {
  const { status, stdout } = await kiseki(["status", mount.path]);
  expect(status).toBe(0);
  expect(stdout).toStartWith(`${mount.path}  ok\n`);
  expect(stdout).toMatch(/^ {2}tenant +t, namespace default$/m);
  expect(stdout).toMatch(new RegExp(`^ {2}node +${node.addr}, version [\\d.]+, by `, "m"));
  expect(stdout).toMatch(new RegExp(`^ {2}process +${mount.pid}, `, "m"));
  expect(await response(["status", mount.path])).toMatchObject({
    mountpoint: mount.path,
    state: "ok",
    problems: [],
    pid: mount.pid,
    node: { address: node.addr, lostSince: null },
  });
});

test("status exits 1 when a mount has no node or no process", async () => {
  const own = await TestNode.start();
  await using lone = await TestMount.mount(own);
  await own.kill();
  let seen = { status: 0, stdout: "" };
  await until(
    async () => {
      seen = await kiseki(["status", lone.path]);
      return seen.status !== 0;
    },
    "status to fail",
    TIMEOUT_MS,
  );
  expect(seen.status).toBe(1);
  expect(seen.stdout).toStartWith(`${lone.path}  NOT WELL\n  problem      no storage node since `);

  await untilDead(killClient(lone.path));
  expect(isMounted(lone.path)).toBe(true);
  expect(await kiseki(["status", lone.path])).toMatchObject({
    status: 1,
    stdout: `${lone.path}  NOT WELL\n  problem      its process has ended: clear it with kiseki umount, or mount again\n`,
  });
  const { stdout } = await kiseki(["status"]);
  expect(stdout).toContain(`${lone.path}  NOT WELL`);
  expect(stdout).toContain(`storage node ${node.addr}  ok\n  data     ${node.dataDir}, process ${node.pid}\n`);
});

interface Operation {
  operation: string;
  requests: number;
  bytes: number;
}

test("profile counts the requests made while it runs, by operation, process and file", async () => {
  await runOk("mkdir", [join(mount.path, "folder")]);
  const profiling = response<{ operations: Operation[]; processes: { command: string }[]; files: { path: string | null }[] }>([
    "profile",
    mount.path,
    "--interval",
    "4",
  ]);
  // The profile misses operations before its start, so the load runs until the profile ends.
  let isOver = false;
  profiling.finally(() => {
    isOver = true;
  });
  while (!isOver) await runOk("dd", ["if=/dev/zero", `of=${join(mount.path, "folder/file")}`, "bs=64K", "count=4", "oflag=direct"]);
  const { operations, processes, files } = await profiling;
  const write = operations.find(({ operation }) => operation === "write");
  expect(write?.requests).toBeGreaterThan(0);
  expect(write?.bytes).toBe((write?.requests ?? 0) * 65_536);
  expect(processes.map(({ command }) => command)).toContain("dd");
  expect(files.map(({ path }) => path)).toContain("/folder/file");
});

test("profile names the staged files of a snapshot's mount, which caches none of their names", async () => {
  await runOk("bash", ["-ec", "mkdir -p dataset/class; cd dataset/class; seq 600 | xargs touch; seq 99999 > sample"], { cwd: mount.path });
  await runOk(KISEKI, ["snapshot", "create", mount.path, "v1"]);
  await using snapshot = await TestMount.mount(node, { args: ["-o", "snapshot=v1"] });
  await runOk(KISEKI, ["warmup", join(snapshot.path, "dataset")]);
  let isOver = false;
  const profiling = response<{ files: { path: string | null }[] }>(["profile", snapshot.path, "--interval", "2"]).finally(() => {
    isOver = true;
  });
  while (!isOver) await runOk("dd", [`if=${snapshot.path}/dataset/class/sample`, "of=/dev/null", "bs=64K", "iflag=direct"]);
  expect((await profiling).files.map(({ path }) => path)).toContain("/dataset/class/sample");
});

test("profile reports that a mount is idle", async () => {
  const { status, stdout } = await kiseki(["profile", mount.path, "--interval", "0.1"]);
  expect(status).toBe(0);
  expect(stdout).toStartWith("no requests in ");
  expect((await kiseki(["profile", mount.path, "--interval", "9"])).status).toBe(2);
});

test("stats shows the reads and writes of each interval, and stops at --count or Ctrl-C", async () => {
  const counting = kiseki(["stats", mount.path, "--interval", "0.5", "--count", "6", "--json"]);
  const byKind = kiseki(["stats", mount.path, "--interval", "0.5", "--count", "6", "--operations"]);
  let isOver = false;
  Promise.all([counting, byKind]).finally(() => {
    isOver = true;
  });
  while (!isOver) await runOk("dd", ["if=/dev/zero", `of=${join(mount.path, "counted")}`, "bs=1M", "count=4"]);
  const lines = (await counting).stdout.trim().split("\n");
  expect(lines).toHaveLength(6);
  expect(lines.join()).toContain('{"operation":"write","perSecond":');
  expect((await byKind).stdout).toMatch(/^fuse write +[\d.]+K? +[\d.]+ [um]?s +[\d.]+ [um]?s$/m);
  expect((await byKind).stdout).toMatch(/ [1-9]\d* leases \(\d+ exclusive\)$/m);
  const rates = lines.map((line) => JSON.parse(line) as { writtenBytes: number; fuseOperations: number });
  expect(Math.max(...rates.map(({ writtenBytes }) => writtenBytes))).toBeGreaterThan(0);
  expect(Math.max(...rates.map(({ fuseOperations }) => fuseOperations))).toBeGreaterThan(0);

  const live = Bun.spawn([KISEKI, "stats", mount.path, "--interval", "0.1"], { stdout: "pipe", stderr: "ignore", env: cleanEnvironment() });
  let printed = "";
  let isInterrupted = false;
  for await (const part of live.stdout) {
    printed += Buffer.from(part).toString();
    // One Ctrl-C, when there is a line of numbers. Another line can follow it, and a second Ctrl-C would exit with 130.
    if (isInterrupted || printed.split("\n").length <= 3) continue;
    isInterrupted = true;
    live.kill("SIGINT");
  }
  expect(await live.exited).toBe(0);
  expect(printed).toMatch(/^ +-+client-+ \| -+fuse-+ \| -+node-+ \| -+cache-+\n +cpu% +mem +dirty \|/);
});

test("a mount without a disk cache reports the same statistics", async () => {
  await using bypass = await TestMount.mount(node, { args: ["-o", "cache_mode=bypass"] });
  expect((await kiseki(["status", bypass.path])).status).toBe(0);
  expect((await kiseki(["stats", bypass.path, "--count", "1", "--interval", "0.1"])).status).toBe(0);
  expect((await kiseki(["profile", bypass.path, "--interval", "0.1"])).status).toBe(0);
});

test("a path that is not a mount is refused with one line", async () => {
  const directory = tempDirectory();
  for (const command of ["status", "stats", "profile"]) {
    expect(await kiseki([command, directory])).toMatchObject({
      status: 1,
      stderr: `kiseki: ${directory}: not a kiseki mount; see: findmnt -t fuse.kiseki\n`,
    });
  }
});
