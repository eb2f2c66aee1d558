/** No content stays in cache_dir, encrypted or not, however the mount ends. */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { existsSync, readdirSync, readFileSync, statSync } from "node:fs";
import { join } from "node:path";
import { kiseki } from "../support/cli.ts";
import { until } from "../support/deadline.ts";
import { cleanUp, declareFault, KISEKI, run, runOk, TestMount, TestNode, tempDirectory } from "../support/harness.ts";
import { IS_LONG } from "../support/long.ts";
import { PLAINTEXT_POOL, POOL_FORMS } from "../support/mount/l2.ts";
import { DISCONNECT_SECONDS } from "../support/mount/outage.ts";

afterAll(cleanUp);

const MARKER = "the-plaintext-that-nobody-may-find";
/** The delays of the kills, in steps. Even ones hit a plaintext pool, and odd ones an encrypted pool. */
const KILL_STEPS = IS_LONG ? [0, 1, 2, 3, 4, 5, 6, 7] : [0, 1, 4, 7];

let node: TestNode;
beforeAll(async () => {
  node = await TestNode.start();
  await runOk(KISEKI, ["policy", "set", "key_health_interval_ms=500", "--data-dir", node.dataDir]);
  await fill("t");
});

/** Chunks and small files, full of the marker. */
async function fill(tenant: string): Promise<void> {
  const mount = await TestMount.mount(node, { tenant });
  const write = `cd ${mount.path}; for i in 1 2 3 4; do { echo $i; yes ${MARKER}; } | head -c 6000000 > large-$i; done; mkdir small; for i in $(seq 50); do yes ${MARKER}-$i | head -c 5000 > small/$i; done`;
  await runOk("sh", ["-ec", write]);
  await mount.unmount();
}

/** The chunk files with data below a directory, and any file with the marker. The directory may change during the search. */
function contentIn(directory: string): string[] {
  if (!existsSync(directory)) return [];
  return readdirSync(directory, { recursive: true, encoding: "utf8" }).filter((name) => {
    try {
      const path = join(directory, name);
      const stat = statSync(path);
      return stat.isFile() && ((name.includes("/chunks/") && stat.size > 0) || readFileSync(path).includes(MARKER));
    } catch (error) {
      if (["ENOENT", "ENXIO"].includes((error as NodeJS.ErrnoException).code ?? "")) return false;
      throw error;
    }
  });
}

/** Everything below a directory but node.lock, which is empty. */
function leftIn(directory: string): string[] {
  return readdirSync(directory, { recursive: true, encoding: "utf8" }).filter((name) => name !== "node.lock");
}

/** Reads all files through the mount until L2 holds some of their data. */
async function fillCache(mount: TestMount): Promise<void> {
  for (let i = 0; i < 100; i++) {
    await runOk("sh", ["-c", `cat ${mount.path}/large-* ${mount.path}/small/* > /dev/null`]);
    if (contentIn(mount.cacheDir).length >= 4) return;
    await Bun.sleep(50);
  }
  throw new Error(`the disk cache stays empty: ${mount.log()}`);
}

async function ended(mount: TestMount): Promise<void> {
  await until(() => !mount.isRunning, "the mount process to exit", 20_000);
}

const WAYS: Record<string, (mount: TestMount) => Promise<unknown>> = {
  umount: (mount) => runOk("umount", [mount.path]),
  "fusermount3 -u": (mount) => runOk("fusermount3", ["-u", mount.path]),
  SIGTERM: async (mount) => process.kill(mount.pid, "SIGTERM"),
  SIGINT: async (mount) => process.kill(mount.pid, "SIGINT"),
};

for (const [way, end] of Object.entries(WAYS)) {
  // cache-pool.test.ts ends a mount with a plaintext pool in each of these ways.
  const forms = POOL_FORMS.filter(([form]) => form === "encrypted" || way === "umount");
  test.each(forms)(`[OUTAGE-5] ${way}: nothing of the %s pool is left in cache_dir`, async (form, args) => {
    const mount = await TestMount.mount(node, { args });
    await fillCache(mount);
    expect(contentIn(mount.cacheDir).some((name) => readFileSync(join(mount.cacheDir, name)).includes(MARKER))).toBe(form === "plaintext");
    await end(mount);
    await ended(mount);
    expect(leftIn(mount.cacheDir)).toEqual([]);
  });
}

test("[OUTAGE-6] kill -9 of a mount that reads, then one scrub: no byte of content is left in any file", async () => {
  const cacheDir = join(tempDirectory("cache-"), "cache");
  let found = 0;
  for (const i of KILL_STEPS) {
    const mount = await TestMount.mount(node, { cacheDir, args: i % 2 === 0 ? PLAINTEXT_POOL : [] });
    const reader = run("sh", ["-c", `cd ${mount.path} && while cat large-* small/* > /dev/null; do :; done`]);
    await until(() => contentIn(cacheDir).length > 1, "content in the pool");
    await Bun.sleep(i * 20);
    await mount.kill();
    await reader;
    found += contentIn(cacheDir).length;
    const scrub = await kiseki(["scrub", "--cache-dir", cacheDir, "--json"]);
    expect(scrub).toMatchObject({ status: 0, stderr: "" });
    expect(leftIn(cacheDir)).toEqual([]);
  }
  expect(found).toBeGreaterThan(KILL_STEPS.length);
});

test("[OUTAGE-6] kill -9 while the pool is wiped at unmount, then one scrub: nothing is left", async () => {
  const cacheDir = join(tempDirectory("cache-"), "cache");
  for (const i of KILL_STEPS) {
    const mount = await TestMount.mount(node, { cacheDir, args: i % 2 === 0 ? PLAINTEXT_POOL : [] });
    await fillCache(mount);
    await runOk("umount", [mount.path]);
    await Bun.sleep(i * 3);
    await mount.kill();
    expect(await kiseki(["scrub", "--cache-dir", cacheDir])).toMatchObject({ status: 0 });
    expect(contentIn(cacheDir)).toEqual([]);
    expect(leftIn(cacheDir)).toEqual([]);
  }
});

test("[OUTAGE-6] the next client of a cache_dir deletes a killed mount's pool, and keeps a running mount's", async () => {
  const cacheDir = join(tempDirectory("cache-"), "cache");
  const alive = await TestMount.mount(node, { cacheDir });
  await fillCache(alive);
  const before = contentIn(cacheDir);
  const killed = await TestMount.mount(node, { cacheDir });
  await runOk("sh", ["-c", `cat ${killed.path}/large-* > /dev/null`]);
  await killed.kill();
  const next = await TestMount.mount(node, { cacheDir });
  const pools = () => readdirSync(join(cacheDir, "t")).length;
  await until(() => pools() <= 2, "the dead pool to be deleted");
  expect(pools()).toBe(2);
  expect(before.filter((name) => !existsSync(join(cacheDir, name)))).toEqual([]);
  await next.unmount();
  await alive.unmount();
  expect(leftIn(cacheDir)).toEqual([]);
});

test("[OUTAGE-2] after max_disconnect_seconds without a node the disk cache is wiped, and it refills when the node is back", async () => {
  await runOk(KISEKI, ["policy", "set", `max_disconnect_seconds=${DISCONNECT_SECONDS}`, "--data-dir", node.dataDir]);
  const mount = await TestMount.mount(node);
  await runOk(KISEKI, ["policy", "unset", "max_disconnect_seconds", "--data-dir", node.dataDir]);
  await fillCache(mount);
  await node.kill();
  await until(() => mount.log().includes("the caches are wiped"), "the wipe");
  expect(contentIn(mount.cacheDir)).toEqual([]);
  await node.restart();
  await until(async () => (await run("ls", [mount.path])).status === 0, "the mount to reconnect");
  await fillCache(mount);
  await mount.unmount();
  expect(leftIn(mount.cacheDir)).toEqual([]);
});

test.each(POOL_FORMS)("[OUTAGE-3] shredding the tenant wipes the %s pool while applications read", async (tenant, poolArgs) => {
  declareFault();
  await fill(tenant);
  const mount = await TestMount.mount(node, { tenant, args: poolArgs });
  await fillCache(mount);
  const right = await runOk("md5sum", [join(mount.path, "large-1")]);
  // Every successful read returns correct data, never the zeros of a wipe.
  const read = `while sum=$(md5sum ${mount.path}/large-1); do [ "$sum" = "${right.trim()}" ] || exit 9; done; exit 0`;
  const readers = [1, 2, 3].map(() => run("sh", ["-c", read]));
  const args = ["tenant", "shred", tenant, "--ca", join(node.dataDir, "pki"), "--data-addr", node.addr, "--yes"];
  expect(await kiseki(args)).toMatchObject({ status: 0 });
  await until(() => mount.log().includes("the caches are wiped"), "the wipe");
  expect(contentIn(mount.cacheDir)).toEqual([]);
  expect((await Promise.all(readers)).map(({ status }) => status)).toEqual([0, 0, 0]);
  expect(await run("umount", [mount.path])).toMatchObject({ status: 0 });
  await ended(mount);
  expect(leftIn(mount.cacheDir)).toEqual([]);
});
