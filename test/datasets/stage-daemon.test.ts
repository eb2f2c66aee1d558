/** kiseki stage as a user runs it: into a running mount, through a daemon, and with a mount adopting the daemon's pool. */

import { afterAll, beforeAll, expect, test } from "bun:test";
import { existsSync, readdirSync, readFileSync, rmSync } from "node:fs";
import { join } from "node:path";
import { kiseki } from "../support/cli.ts";
import { TestCluster } from "../support/cluster/test-cluster.ts";
import { until } from "../support/deadline.ts";
import { cleanUp, KISEKI, onCleanUp, run, runOk, TestMount, TestNode, tempDirectory } from "../support/harness.ts";
import { cacheDirOf, controlOf, poolsIn } from "../support/mount/staging.ts";

/** The datasets, with their sizes as the command prints them. /slow takes long enough for an interrupt or a progress report. */
const SIZES = { "/data": "5.1 MiB", "/slow": "57.2 MiB" };

let node: TestNode;
let logFile: string;
/** The checksum of /data/large. */
let sum: string;

beforeAll(async () => {
  node = await TestNode.start();
  logFile = join(tempDirectory("stage-"), "stage.log");
  await using mount = await TestMount.mount(node);
  await runOk("sh", [
    "-ec",
    `cd "$1"; mkdir -p data/sub slow/sub other; head -c 5300000 /dev/urandom > data/large; head -c 60000000 /dev/urandom > slow/large
    for i in $(seq 100); do echo $i > data/sub/$i; echo $i > slow/sub/$i; done; echo x > other/x`,
    "sh",
    mount.path,
  ]);
  sum = await sumOf(join(mount.path, "data/large"));
  await mount.unmount();
});
afterAll(cleanUp);

async function sumOf(path: string): Promise<string> {
  return (await runOk("cksum", [path])).split(" ")[0] ?? "";
}

interface Settings {
  env: Record<string, string>;
}

async function settings(cacheDir: string, tenant = "t"): Promise<Settings> {
  return {
    env: {
      KISEKI_DATA_ADDR: node.addr,
      KISEKI_TENANT: tenant,
      KISEKI_CREDENTIALS: await node.jobCredentials(tenant),
      KISEKI_CACHE_DIR: cacheDir,
    },
  };
}

/** Creates a cache_dir. Its daemons are stopped when the test file ends. */
function newCacheDir(): string {
  const path = join(tempDirectory("cache-"), "cache");
  const end = () => {
    for (const pid of daemonsOf(path)) process.kill(pid, "SIGKILL");
  };
  onCleanUp({ end, endNow: end });
  return path;
}

/** Pids of the processes that have a pool in this cache_dir, as its locks say. */
function daemonsOf(cacheDir: string): number[] {
  return poolsIn(cacheDir)
    .map((pool) => (JSON.parse(readFileSync(join(pool, "pool.lock"), "utf8")) as { pid: number }).pid)
    .filter((pid) => existsSync(`/proc/${pid}`));
}

const ended = (pid: number) => until(() => !existsSync(`/proc/${pid}`), `the end of process ${pid}`);

/** Stages a dataset by a daemon. Returns the pool's id and the daemon's pid. */
async function daemon(cacheDir: string, dataset: keyof typeof SIZES = "/data"): Promise<{ id: string; pid: number }> {
  const { status, stdout, stderr } = await kiseki(
    ["stage", "--dataset", dataset, "--daemon", "--log-file", logFile],
    await settings(cacheDir),
  );
  expect(`${status} ${stderr}`).toMatch(
    new RegExp(`^0 (?:.*\n)*kiseki: staged ${dataset}: 101 files, ${RegExp.escape(SIZES[dataset])}\n$`),
  );
  expect(stdout).toMatch(/^[0-9a-f]{32}\n$/);
  const [pid] = daemonsOf(cacheDir);
  if (pid === undefined) throw new Error("the daemon is gone");
  return { id: stdout.trim(), pid };
}

test("kiseki stage stages into the pool of a running mount, lists the dataset, and releases it", async () => {
  await using mount = await TestMount.mount(node);
  const cacheDir = cacheDirOf(mount);
  const own = await settings(cacheDir);
  const staged = await kiseki(["stage", "--dataset", "/data/"], own);
  expect(staged.stdout).toMatch(/^kiseki: staged \/data: 101 files, 5\.1 MiB, in pool [0-9a-f]{32}\n$/);
  const status = JSON.parse((await kiseki(["stage", "--status", "--json"], own)).stdout);
  expect(status).toMatchObject({
    kind: "mount",
    tenant: "t",
    mountpoint: mount.path,
    datasets: [{ path: "/data", state: "complete", files: 101 }],
  });
  expect((await kiseki(["stage", "--status"], own)).stdout).toContain("complete    /data: 101 files, 5.1 MiB");
  expect((await kiseki(["cache", "stats", mount.path])).stdout).toMatch(/^staged\n {2}\/data +complete/m);
  expect(await kiseki(["stage", "--release", "/data"], own)).toMatchObject({ status: 0 });
  const again = await kiseki(["stage", "--release", "/data"], own);
  expect(again).toMatchObject({ status: 1, stderr: "kiseki: /data is not staged in any pool here; see: kiseki stage --status\n" });
  await mount.unmount();
});

test("[POOL-1] a mount adopts a daemon's pool with the node stopped, and leaves nothing at the end", async () => {
  const cacheDir = newCacheDir();
  const { id, pid } = await daemon(cacheDir);
  // The daemon keeps its pool alive: a scrub leaves it alone.
  await kiseki(["scrub", "--cache-dir", cacheDir]);
  await node.stop();
  try {
    await using mount = await TestMount.mount(node, { args: ["--cache-dir", cacheDir], env: { KISEKI_CACHE_POOL_ID: id } });
    await ended(pid);
    expect(poolsIn(cacheDir)).toHaveLength(1);
    expect(await sumOf(join(mount.path, "data/large"))).toBe(sum);
    expect(await runOk("cat", [join(mount.path, "data/sub/77")])).toBe("77\n");
    await mount.unmount();
  } finally {
    await node.restart();
  }
  expect(readdirSync(cacheDir)).toEqual(["node.lock"]);
});

test("[STAGE-3] a pool is adopted while the cluster's etcd is down, and the mount connects when it is back", async () => {
  const cluster = await TestCluster.start({ names: ["a"] });
  const first = await TestMount.mount(cluster);
  await runOk("sh", ["-ec", "mkdir data; echo staged > data/file; echo not staged > other"], { cwd: first.path });
  await first.unmount();
  const cacheDir = newCacheDir();
  const where = ["--data-addr", cluster.addr, "--tenant", "t", "--credentials", await cluster.credentials("t"), "--cache-dir", cacheDir];
  const id = (await runOk(KISEKI, ["stage", "--dataset", "/data", "--daemon", "--log-file", logFile, ...where])).trim();
  await Promise.all(cluster.etcd.urls.map((url) => cluster.etcd.kill(url)));
  await until(() => cluster.node("a").log().includes("this node serves the tenant no longer"), "the node's lease to end");

  await using mount = await TestMount.mount(cluster, { cacheDir, env: { KISEKI_CACHE_POOL_ID: id } });
  expect(await runOk("cat", [join(mount.path, "data/file")])).toBe("staged\n");
  for (const url of cluster.etcd.urls) cluster.etcd.startMember(url);
  const other = ["-c", "until cat other 2> /dev/null; do sleep 0.1; done"];
  expect(await runOk("sh", other, { cwd: mount.path, timeoutMs: 60_000 })).toBe("not staged\n");
  await mount.unmount();
  await cluster.kill();
});

test("[POOL-3] repeating the command completes at once, in the same pool", async () => {
  const cacheDir = newCacheDir();
  const first = await daemon(cacheDir);
  expect(await daemon(cacheDir)).toEqual(first);
  const released = await kiseki(["stage", "--release-all"], await settings(cacheDir));
  expect(released.stdout).toMatch(new RegExp(`^kiseki: released 1 dataset, 5\\.\\d MiB; pool ${first.id} is deleted\n$`));
  expect(readdirSync(cacheDir)).toEqual(["node.lock"]);
  expect((await kiseki(["stage", "--release-all"], await settings(cacheDir))).stdout).toBe("kiseki: nothing is staged here\n");
});

test("[POOL-2, POOL-3] the pool of a dead daemon can be adopted, and staging resumes where it stopped", async () => {
  const cacheDir = newCacheDir();
  const first = await daemon(cacheDir);
  process.kill(first.pid, "SIGKILL");
  await ended(first.pid);
  const second = await daemon(cacheDir);
  expect(second.id).toBe(first.id);
  process.kill(second.pid, "SIGKILL");
  await ended(second.pid);
  await using mount = await TestMount.mount(node, { args: ["--cache-dir", cacheDir, "-o", `pool_id=${first.id}`] });
  expect(JSON.parse((await kiseki(["stage", "--status", "--json"], await settings(cacheDir))).stdout)).toMatchObject({
    kind: "mount",
    pool: first.id,
    datasets: [{ path: "/data", state: "complete" }],
  });
  await mount.unmount();
});

test("[POOL-3] Ctrl-C stops staging and keeps the staged data, and the same command resumes", async () => {
  const cacheDir = newCacheDir();
  const own = await settings(cacheDir);
  const child = Bun.spawn([KISEKI, "stage", "--dataset", "/slow", "--daemon", "--log-file", logFile], {
    env: { ...process.env, ...own.env },
    stdio: ["ignore", "pipe", "pipe"],
  });
  // The node does not respond, so staging cannot finish before the interrupt.
  await until(() => poolsIn(cacheDir).some((pool) => existsSync(join(pool, "control.sock"))), "a daemon");
  node.freeze();
  child.kill("SIGINT");
  const stderr = await new Response(child.stderr).text();
  node.resume();
  // It may have been faster than the signal.
  if ((await child.exited) !== 0) {
    expect(child.exitCode).toBe(1);
    expect(stderr).toContain("kiseki: /slow: interrupted");
    expect(stderr).not.toContain("    at ");
  }
  const { id } = await daemon(cacheDir, "/slow");
  // A daemon that was interrupted before it staged anything exits, and may still be deleting its pool.
  await until(() => poolsIn(cacheDir).length === 1, "one pool");
  expect(poolsIn(cacheDir).map((pool) => pool.slice(-32))).toEqual([id]);
  await kiseki(["stage", "--release-all"], own);
});

test("a daemon that is killed while it stages is reported in one line", async () => {
  const cacheDir = newCacheDir();
  const { id, pid } = await daemon(cacheDir);
  const own = await settings(cacheDir);
  node.freeze();
  try {
    const staging = kiseki(["stage", "--dataset", "/other", "--pool", id], own);
    const control = controlOf(join(cacheDir, "t", id));
    await until(async () => (await control.status()).datasets.some(({ path }) => path === "/other"), "the request");
    process.kill(pid, "SIGKILL");
    expect(await staging).toMatchObject({ status: 1, stderr: `kiseki: /other: the process of pool ${id} has ended\n` });
  } finally {
    node.resume();
  }
});

test("[POOL-4] a daemon with nothing staged exits, and leaves nothing", async () => {
  const cacheDir = newCacheDir();
  const failed = await kiseki(["stage", "--dataset", "/none", "--daemon", "--log-file", logFile], await settings(cacheDir));
  expect(failed).toMatchObject({ status: 1, stdout: "", stderr: "kiseki: /none: no such file or directory\n" });
  await until(() => poolsIn(cacheDir).length === 0, "the end of the pool");
});

test("[POOL-4] SIGTERM ends a daemon, and its pool is wiped", async () => {
  const cacheDir = newCacheDir();
  const { pid } = await daemon(cacheDir);
  process.kill(pid, "SIGTERM");
  await ended(pid);
  expect(readdirSync(cacheDir)).toEqual(["node.lock"]);
});

test("[POOL-4] a daemon holds several datasets, and exits when the last one is released", async () => {
  const cacheDir = newCacheDir();
  const { id, pid } = await daemon(cacheDir);
  const own = await settings(cacheDir);
  expect(await kiseki(["stage", "--dataset", "/other", "--pool", id], own)).toMatchObject({ status: 0 });
  expect(await kiseki(["stage", "--release", "/data"], own)).toMatchObject({ status: 0 });
  expect(existsSync(`/proc/${pid}`)).toBe(true);
  expect(await kiseki(["stage", "--release", "/other"], own)).toMatchObject({ status: 0 });
  await ended(pid);
  expect(readdirSync(cacheDir)).toEqual(["node.lock"]);
});

test("[POOL-2] a busy pool, another tenant's pool and a missing pool are refused", async () => {
  const cacheDir = newCacheDir();
  const { id } = await daemon(cacheDir);
  const refused = async (tenant: string, pool: string) => {
    const point = tempDirectory("point-");
    const { status, stderr } = await kiseki(
      ["mount", point, "-o", `pool_id=${pool}`, "--log-file", logFile],
      await settings(cacheDir, tenant),
    );
    return { status, stderr };
  };
  expect(await refused("u", id)).toEqual({ status: 4, stderr: `kiseki: cache pool ${id} belongs to tenant t\n` });
  expect(await refused("t", "0".repeat(32))).toMatchObject({
    status: 1,
    stderr: `kiseki: no cache pool ${"0".repeat(32)} in ${cacheDir}\n`,
  });
  await using mount = await TestMount.mount(node, { args: ["--cache-dir", cacheDir, "-o", `pool_id=${id}`] });
  const inUse = await refused("t", id);
  expect(inUse.status).toBe(1);
  expect(inUse.stderr).toContain(`cache pool ${id} is in use by process ${mount.pid}, mounted on ${mount.path}`);
  const again = await kiseki(["stage", "--dataset", "/other", "--daemon", "--pool", id, "--log-file", logFile], await settings(cacheDir));
  expect(again.stderr).toContain("to stage into it, leave --daemon out");
  await mount.unmount();
});

test("no pool, several pools and a wrong option each give one line with a remedy", async () => {
  const cacheDir = newCacheDir();
  const own = await settings(cacheDir);
  const none = await kiseki(["stage", "--dataset", "/data"], own);
  expect(none).toMatchObject({
    status: 1,
    stderr: `kiseki: no mount or staging daemon has a pool in ${cacheDir}; mount first, or use --daemon\n`,
  });
  expect(await kiseki(["stage"], own)).toMatchObject({ status: 2 });
  expect(await kiseki(["stage", "--dataset", "data"], own)).toMatchObject({ status: 2 });
  expect(await kiseki(["stage", "--dataset", "/data", "--timeout", "soon"], own)).toMatchObject({ status: 2 });
  expect(await kiseki(["stage", "--dataset", "/data", "--status"], own)).toMatchObject({ status: 2 });
  expect(await kiseki(["stage", "--status", "--pool", "x"], own)).toMatchObject({ status: 2 });
  rmSync(cacheDir, { recursive: true, force: true });
  await using one = await TestMount.mount(node, { args: ["--cache-dir", cacheDir] });
  await using two = await TestMount.mount(node, { args: ["--cache-dir", cacheDir] });
  const several = await kiseki(["stage", "--dataset", "/data"], own);
  expect(several.status).toBe(1);
  expect(several.stderr).toContain("choose one with --pool: ");
  expect(several.stderr).toContain(`mounted on ${one.path}`);
  await two.unmount();
  await one.unmount();
});

test("a timeout, an unreachable node and wrong credentials each give the right exit status and one line", async () => {
  const cacheDir = newCacheDir();
  const own = await settings(cacheDir);
  const { id } = await daemon(cacheDir);
  const late = await kiseki(["stage", "--dataset", "/other", "--pool", id, "--timeout", "1ms"], own);
  expect(late.status).toBe(1);
  expect(late.stderr).toContain("/other: not staged within 0.001 s");
  await kiseki(["stage", "--release-all"], own);
  const start = ["stage", "--dataset", "/data", "--daemon", "--log-file", logFile];
  const foreign = await TestNode.start();
  const wrong = await kiseki(start, { env: { ...own.env, KISEKI_CREDENTIALS: await foreign.credentials("t") } });
  expect(wrong.status).toBe(4);
  await foreign.stop();
  const gone = await kiseki(start, { env: { ...own.env, KISEKI_DATA_ADDR: foreign.addr } });
  expect(gone.status).toBe(3);
  expect(gone.stderr.trim().split("\n")).toHaveLength(1);
  expect(poolsIn(cacheDir)).toEqual([]);
});

test("the daemon's arguments hold no secret", async () => {
  const cacheDir = newCacheDir();
  const { pid } = await daemon(cacheDir);
  const args = readFileSync(`/proc/${pid}/cmdline`, "utf8").split("\0").slice(1, -1);
  expect(args).toEqual(["stage-process", "/data"]);
  await kiseki(["stage", "--release-all"], await settings(cacheDir));
});

test("a terminal shows a progress bar", async () => {
  const cacheDir = newCacheDir();
  await using mount = await TestMount.mount(node, { args: ["--cache-dir", cacheDir] });
  // script(1) gives it a terminal.
  const command = `${KISEKI} stage --dataset /slow`;
  const { stdout } = await run("script", ["-qec", command, "/dev/null"], { env: { ...(await settings(cacheDir)).env, TERM: "xterm" } });
  expect(stdout).toMatch(/\[[#.]{30}\] .* of .*MiB/);
  await mount.unmount();
});
