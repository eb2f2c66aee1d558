/** A mount's pool exists while the mount runs. It is deleted on exit, and scrubbed after a kill. */

import { afterAll, beforeAll, expect, test } from "bun:test";
import { chmodSync, existsSync, mkdirSync, readdirSync, readFileSync, statSync } from "node:fs";
import { join } from "node:path";
import { MARKER } from "#client/cache/pool/testing/pool-process.ts";
import { inspect } from "#client/cache/pool/testing/pool-processes.ts";
import { jobArguments, kiseki, mountpoint } from "../support/cli.ts";
import { until } from "../support/deadline.ts";
import { cleanUp, KISEKI, onCleanUp, runOk, TestMount, TestNode, tempDirectory } from "../support/harness.ts";
import { chunkFiles, l2Stats, PLAINTEXT_POOL, untilIdle } from "../support/mount/l2.ts";
import { killClient, mountProcessEnded, mountProcesses, untilDead } from "../support/mount/mount-processes.ts";
import { poolsIn } from "../support/mount/staging.ts";

const TIMEOUT_MS = 20_000;
const FILE_BYTES = 6 * 2 ** 20;
/** Files of 900 KiB. Three of them fit into the smallest pool here. */
const PARTS = ["a", "b", "c", "d", "e", "f"];

let node: TestNode;
beforeAll(async () => {
  node = await TestNode.start();
  await using writer = await TestMount.mount(node);
  await runOk("bash", ["-c", `yes '${MARKER}' | head -c ${FILE_BYTES} > ${writer.path}/data`]);
  await runOk("bash", ["-ec", `for part in ${PARTS.join(" ")}; do head -c 900K /dev/urandom > $part; done`], { cwd: writer.path });
  await writer.unmount();
});
afterAll(cleanUp);

/** For the directory of a running mount, which replaces store.json and names.json by rename: a listed temporary file can be gone. */
function hasMarkerNow(directory: string): boolean {
  for (;;) {
    try {
      return inspect(directory).hasMarker;
    } catch (error) {
      if ((error as NodeJS.ErrnoException).code !== "ENOENT") throw error;
    }
  }
}

/** Starts a background mount that has the marker in its own pool. l2-lifecycle.test.ts also covers encrypted pools. */
async function cachingMount(cacheDir: string): Promise<string> {
  const others = poolsIn(cacheDir);
  const path = mountpoint();
  const log = join(tempDirectory("log-"), "mount.log");
  const args = [...(await jobArguments(node)), "--cache-dir", cacheDir, "--log-file", log, ...PLAINTEXT_POOL];
  expect(await kiseki(["mount", path, ...args])).toEqual({ status: 0, stdout: "", stderr: "" });
  await runOk("cat", [join(path, "data")]);
  await until(() => poolsIn(cacheDir).some((pool) => !others.includes(pool) && hasMarkerNow(pool)));
  return path;
}

function pidOf(path: string): number {
  const [pid] = mountProcesses(path);
  if (pid === undefined) throw new Error(`${path}: no process`);
  return pid;
}

const newCacheDir = () => join(tempDirectory("cache-"), "cache");

const ENDS: readonly [string, (path: string) => unknown][] = [
  ["kiseki umount", (path: string) => kiseki(["umount", path])],
  ["umount", (path: string) => runOk("umount", [path])],
  ["fusermount3 -u", (path: string) => runOk("fusermount3", ["-u", path])],
  ["SIGTERM", (path: string) => process.kill(pidOf(path), "SIGTERM")],
  ["SIGINT", (path: string) => process.kill(pidOf(path), "SIGINT")],
];

test.each(ENDS)("after %s nothing of the pool is left", async (_, end) => {
  const cacheDir = newCacheDir();
  const path = await cachingMount(cacheDir);
  await end(path);
  expect(await mountProcessEnded(path, TIMEOUT_MS)).toBe(true);
  expect(inspect(cacheDir)).toEqual({ paths: ["node.lock"], hasMarker: false });
});

test("kiseki umount returns after the pool is deleted", async () => {
  const cacheDir = newCacheDir();
  const path = await cachingMount(cacheDir);
  expect((await kiseki(["umount", path])).status).toBe(0);
  expect(inspect(cacheDir).paths).toEqual(["node.lock"]);
});

test("kiseki scrub wipes the pool of a killed mount", async () => {
  const cacheDir = newCacheDir();
  const path = await cachingMount(cacheDir);
  await untilDead(killClient(path));
  expect(await mountProcessEnded(path, TIMEOUT_MS)).toBe(true);
  expect(inspect(cacheDir).hasMarker).toBe(true);
  expect((await kiseki(["scrub", "--cache-dir", cacheDir])).status).toBe(0);
  expect(inspect(cacheDir)).toEqual({ paths: ["node.lock"], hasMarker: false });
});

test("the next mount of a cache_dir wipes the pool of a killed mount", async () => {
  const cacheDir = newCacheDir();
  const killed = await cachingMount(cacheDir);
  const pools = () => readdirSync(join(cacheDir, "t"));
  const [dead = ""] = pools();
  await untilDead(killClient(killed));
  expect(await mountProcessEnded(killed, TIMEOUT_MS)).toBe(true);
  await using mount = await TestMount.mount(node, { cacheDir });
  await until(() => !pools().includes(dead));
  expect(pools()).toHaveLength(1);
  expect(hasMarkerNow(cacheDir)).toBe(false);
  await until(() => mount.log().includes(`${dead}: wiped`));
});

test("[OUTAGE-6] continuous scrubs do not disturb starting or running mounts", async () => {
  const cacheDir = newCacheDir();
  const out = join(tempDirectory("watch-"), "out");
  const watch = Bun.spawn([KISEKI, "scrub", "--cache-dir", cacheDir, "--watch", "0.1", "--json"], {
    stdout: Bun.file(out),
    stderr: "pipe",
  });
  const endNow = () => watch.kill("SIGKILL");
  onCleanUp({ end: endNow, endNow });
  for (let round = 0; round < 4; round++) {
    const path = await cachingMount(cacheDir);
    await until(() => readFileSync(out, "utf8").includes('"live":1'), "a scrub to have seen a running mount");
    expect((await kiseki(["umount", path])).status).toBe(0);
  }
  watch.kill("SIGTERM");
  expect(await watch.exited).toBe(0);
  const passes = readFileSync(out, "utf8")
    .trim()
    .split("\n")
    .map((line) => JSON.parse(line));
  expect(passes.filter(({ wiped, failed }) => wiped + failed > 0)).toEqual([]);
  expect(inspect(cacheDir).paths).toEqual(["node.lock"]);
});

test("several mounts share a cache_dir", async () => {
  const cacheDir = newCacheDir();
  const first = await cachingMount(cacheDir);
  const second = await cachingMount(cacheDir);
  expect(readdirSync(join(cacheDir, "t"))).toHaveLength(2);
  expect((await kiseki(["umount", first])).status).toBe(0);
  expect(hasMarkerNow(cacheDir)).toBe(true);
  expect(await runOk("head", ["-c", String(MARKER.length), join(second, "data")])).toBe(MARKER);
  expect((await kiseki(["umount", second])).status).toBe(0);
  expect(inspect(cacheDir).paths).toEqual(["node.lock"]);
});

test("cache files are accessible only to their owner", async () => {
  const cacheDir = newCacheDir();
  const path = await cachingMount(cacheDir);
  const open = await runOk("find", [
    cacheDir,
    "-ignore_readdir_race",
    "!",
    "-type",
    "s",
    "(",
    "-type",
    "d",
    "!",
    "-perm",
    "700",
    "-o",
    "-type",
    "f",
    "!",
    "-perm",
    "600",
    ")",
  ]);
  expect(open).toBe("");
  expect((await kiseki(["umount", path])).status).toBe(0);
});

test("a cache_dir that others can write into is refused with a reason", async () => {
  const cacheDir = newCacheDir();
  mkdirSync(cacheDir);
  chmodSync(cacheDir, 0o770);
  const path = mountpoint();
  const { status, stderr } = await kiseki(["mount", path, ...(await jobArguments(node)), "--cache-dir", cacheDir]);
  expect({ status, stderr }).toEqual({
    status: 1,
    stderr: `kiseki: cache_dir ${cacheDir}: others can write into it (mode 0770); use a directory of your own with mode 0700 (-o cache_dir=DIR)\n`,
  });
});

test("[HOST-4] a cache_dir is refused inside a kiseki mount, and under a directory that others can swap", async () => {
  const parent = newCacheDir();
  mkdirSync(parent);
  chmodSync(parent, 0o775);
  await using mount = await TestMount.mount(node, { cacheDir: newCacheDir() });
  const refusals: [string, string][] = [
    [join(mount.path, "cache"), `is inside the kiseki mount ${mount.path}; use a directory on a local disk`],
    [
      join(parent, "cache"),
      `others can replace it: ${parent} is writable for others and not sticky; use a directory of your own with mode 0700 (-o cache_dir=DIR), or run: chmod go-w ${parent}`,
    ],
  ];
  for (const [cacheDir, reason] of refusals) {
    const { status, stderr } = await kiseki(["mount", mountpoint(), ...(await jobArguments(node)), "--cache-dir", cacheDir]);
    expect({ status, stderr }).toEqual({ status: 1, stderr: `kiseki: cache_dir ${cacheDir}: ${reason}\n` });
  }
  expect(existsSync(join(mount.path, "cache"))).toBe(false);
});

/** The disk space of a pool's chunks. A file that is deleted meanwhile is left out, because its space may have gone to a later one. */
function chunkBytes(mount: TestMount): number {
  return chunkFiles(mount)
    .map((path) => ({ path, blocks: statSync(path, { throwIfNoEntry: false })?.blocks ?? 0 }))
    .reduce((sum, { path, blocks }) => sum + (existsSync(path) ? blocks * 512 : 0), 0);
}

test("[OUTAGE-7] a pool stays within its limit when more than that is read", async () => {
  await using mount = await TestMount.mount(node, { args: ["-o", "cache_l2_max=3M,cache_l1_max=16M"] });
  let most = 0;
  for (const part of PARTS) {
    const reading = runOk("cat", [join(mount.path, part)]).then(() => untilIdle(mount));
    await until(() => {
      most = Math.max(most, chunkBytes(mount));
      return Bun.peek.status(reading) !== "pending";
    }, "the read and its insertion");
    await reading;
  }
  expect(most).toBeGreaterThan(0);
  expect(most).toBeLessThanOrEqual(3 * 2 ** 20);
  const { evictions, refused } = await l2Stats(mount);
  expect(evictions + refused).toBeGreaterThan(0);
  expect(mount.log()).not.toContain('"level":50');
});
