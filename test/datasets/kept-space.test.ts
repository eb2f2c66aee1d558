/** How kept pools end: eviction, expiry, deletion, and the end of a job's or a tenant's access. */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { existsSync, mkdirSync, rmSync, statfsSync, utimesSync } from "node:fs";
import { basename, dirname, join } from "node:path";
import { kiseki } from "../support/cli.ts";
import { until } from "../support/deadline.ts";
import { cleanUp, declareFault, KISEKI, onCleanUp, run, runOk, TestMount } from "../support/harness.ts";
import { dropKernelCache } from "../support/mount/kernel-cache.ts";
import { cacheStats } from "../support/mount/l2.ts";
import { smallDisk } from "../support/node/disk.ts";
import { revokeAt } from "../support/node/grants.ts";
import { ALICE } from "../support/posix/users.ts";
import { KeptSite, keptIn, partOf, SET_BYTES, sharedPath } from "./kept-site.ts";

/** Two of the datasets fit, with the space that a manifest reserves while it grows. */
const FOR_TWO = ["--cache-dir-max", "40M"];

let site: KeptSite;

beforeAll(async () => {
  site = await KeptSite.start("key_health_interval_ms=200");
});
afterAll(cleanUp);

/** Has an ordinary user lock and open everything of a pool that it can. */
async function squat(pool: string): Promise<void> {
  const script = `for file in $(find "$0" -readable 2> /dev/null); do exec {fd}< $file; flock --shared $fd; done; echo; exec sleep 600`;
  const child = Bun.spawn(["setpriv", `--reuid=${ALICE.uid}`, "bash", "-c", script, pool], { stdio: ["ignore", "pipe", "inherit"] });
  const end = () => child.kill("SIGKILL");
  onCleanUp({ end, endNow: end });
  await child.stdout.getReader().read();
}

const canRead = async (mount: TestMount): Promise<boolean> => {
  await dropKernelCache(mount);
  return (await run("cat", [join(mount.path, "train/labels/sample00")])).status === 0;
};

test("[KEPT-5] the pool that was used longest ago gives way, even to a mount that could read it, but none that is in use", async () => {
  const shared = sharedPath();
  const [a, b] = [await site.keep(shared, "a"), await site.keep(shared, "b")];
  await site.keep(shared, "a");
  const mount = await site.mount(shared, "cache_dir_max=40M");
  await runOk("ls", ["-l", mount.path]);
  await runOk(KISEKI, ["stage", join(mount.path, "c")]);
  expect([a, b].map(existsSync)).toEqual([true, false]);
  await site.epoch(mount, "b");
  expect(await site.cost(() => site.epoch(mount, "a"), SET_BYTES)).toBeLessThan(0.02);
  expect(await site.tryKeep(shared, "b", ...FOR_TWO)).toMatchObject({
    status: 1,
    stderr: expect.stringContaining("CacheCapacityExceeded"),
  });
  expect((await keptIn(shared)).map(({ state, users }) => [state, users.length])).toEqual(Array(2).fill(["complete", 1]));
  await mount.unmount();
});

test("[KEPT-5] a job's link protects a pool, and a past job can pin neither the pool nor its space", async () => {
  const disk = await smallDisk("64M");
  await runOk("chmod", ["755", dirname(disk)]);
  const [shared, job] = [join(disk, "shared"), join(disk, "job")];
  mkdirSync(job);
  const a = await site.keep(shared, "a", "--link-into", job);
  const b = await site.keep(shared, "b", ...FOR_TWO);
  await squat(a);
  const c = await site.keep(shared, "c", ...FOR_TWO);
  expect([a, b].map(existsSync)).toEqual([true, false]);
  expect(await keptIn(shared)).toMatchObject([
    { path: c, users: [] },
    { path: a, users: [job] },
  ]);

  rmSync(job, { recursive: true });
  const free = () => statfsSync(disk).bfree * statfsSync(disk).bsize;
  const before = free();
  await runOk(KISEKI, ["stage", "--delete-kept", a]);
  expect(free() - before).toBeGreaterThan(SET_BYTES);

  // Without a link, another user's lock counts until the end of the grant that the pool was staged for.
  await squat(c);
  expect(await kiseki(["stage", "--delete-kept", c])).toMatchObject({ status: 1, stderr: expect.stringContaining("is in use by process") });
  utimesSync(join(c, "lent.lock"), new Date(), new Date());
  expect(await runOk(KISEKI, ["stage", "--delete-kept", basename(c), "--cache-shared", shared])).toStartWith("kiseki: deleted kept pool");
});

test("[KEPT-5] unused pools give way to a private staging on their disk, but only if it then fits", async () => {
  const disk = await smallDisk("96M");
  const shared = join(disk, "shared");
  const pools = [await site.keep(shared, "a"), await site.keep(shared, "b")];
  const { blocks, bfree, bavail, bsize } = statfsSync(disk);
  const writableBytes = (0.9 * (blocks - bfree + bavail) - (blocks - bfree)) * bsize;
  // That leaves the space for a pool and a manifest, but not for a dataset as well.
  await runOk("fallocate", ["--length", String(Math.round(writableBytes - 12_500_000)), join(disk, "other")]);
  const mount = await site.mount(null, "", site.grant, join(disk, "cache"));
  expect((await kiseki(["stage", mount.path])).stderr).toContain("CacheCapacityExceeded");
  expect(pools.map(existsSync)).toEqual([true, true]);
  await runOk(KISEKI, ["stage", join(mount.path, "c")]);
  expect(pools.map(existsSync)).toEqual([false, true]);
  await mount.unmount();
});

test("[KEPT-10] a scrub of cache_dir spares a directory of kept pools in it", async () => {
  const cacheDir = dirname(sharedPath());
  const pool = await site.keep(join(cacheDir, "shared"), "train");
  expect(await runOk(KISEKI, ["scrub", "--cache-dir", cacheDir])).toBe(`${cacheDir}: nothing to scrub\n`);
  expect(await keptIn(dirname(pool))).toMatchObject([{ state: "complete" }]);
});

test("[KEPT-10] the status shows size and last use, and a scrub deletes the pools that have long been unused", async () => {
  const shared = sharedPath();
  const [a, b] = [await site.keep(shared, "a"), await site.keep(shared, "b")] as [string, string];
  const c = await site.keep(shared, "c", "--link-into", dirname(shared));
  const old = new Date(Date.now() - 8 * 86_400_000);
  for (const pool of [a, c]) utimesSync(join(pool, "use.lock"), old, old);
  const [oldest] = await keptIn(shared);
  expect(oldest).toMatchObject({ pool: basename(a), state: "complete", users: [], lastUse: old.toISOString() });
  expect(oldest?.bytes).toBeWithin(SET_BYTES, 1.05 * SET_BYTES);
  const text = await runOk(KISEKI, ["stage", "--status"]);
  expect(text).toContain(`kept pool ${basename(a)}  tenant t, snapshot v1 of default, in ${shared}\n  complete    1 file, 11.`);

  const scrub = (...words: string[]) => runOk(KISEKI, ["scrub", "--cache-shared", shared, ...words]);
  expect(await scrub("--dry-run")).toStartWith(`${a}: would delete 11.`);
  expect(await scrub("--cache-shared-ttl", "9d")).toBe(`${shared}: nothing to scrub\n`);
  expect(JSON.parse(await scrub("--json")).pools).toMatchObject([{ path: a }]);
  expect([a, b, c].map(existsSync)).toEqual([false, true, true]);
  rmSync(join(dirname(shared), basename(c)));
  await scrub("--cache-shared-ttl", "1h");
  expect([b, c].map(existsSync)).toEqual([true, true]);
  await scrub("--make-space", "1000T");
  expect([b, c].map(existsSync)).toEqual([true, true]);
  await scrub("--cache-shared-ttl", "0");
  expect(await keptIn(shared)).toEqual([]);
});

test("[CACHE-9] a mount that learns of its namespace's deletion deletes the pools of that namespace alone", async () => {
  declareFault();
  const shared = sharedPath();
  const other = await site.keep(shared, "a");
  await site.admin("namespace", "create", "doomed");
  await site.admin("sync", join(site.original, "train/labels"), "kiseki://doomed/labels");
  await site.admin("snapshot", "create", "kiseki://doomed", "v1");
  const mount = await TestMount.mount(site.node, { namespace: "doomed", args: ["-o", `snapshot=v1,cache_shared=${shared}`] });
  await runOk(KISEKI, ["stage", join(mount.path, "labels")]);
  expect(await keptIn(shared)).toHaveLength(2);
  await site.admin("namespace", "delete", "doomed", "--keep", "0", "--force");
  await until(async () => (await keptIn(shared)).length === 1, "the pool's deletion");
  expect(existsSync(other)).toBe(true);
  await mount.kill();
});

test("[KEPT-3, KEPT-10] a revocation ends one job's reads, a long outage suspends them, and a shred deletes the pools", async () => {
  declareFault();
  await runOk(KISEKI, ["policy", "set", "max_disconnect_seconds=4", "--data-dir", site.node.dataDir]);
  const shared = sharedPath();
  const grant = await site.issue("default:ro", "--label", "first");
  const pool = await site.keep(shared, "train", "--credentials", grant);
  await site.admin("tenant", "rotate", "t");
  const [revoked, other] = await Promise.all([site.mount(shared, "soft,timeo=10", grant), site.mount(shared, "soft,timeo=10")]);
  expect(await site.cost(() => site.epoch(revoked))).toBeLessThan(0.02);
  expect((await revokeAt(site.node, "--label", "first")).status).toBe(0);
  await site.node.stop();
  for (const mount of [revoked, other]) await until(async () => ((await cacheStats(mount)).wipes.disconnected ?? 0) > 0, "the wipe");
  expect(await canRead(other)).toBe(false);
  await site.node.restart();
  await until(async () => (await canRead(other)) && (await cacheStats(other)).datasets.length > 0, "the pool to be served again");
  expect(await site.cost(() => site.epoch(other))).toBeLessThan(0.02);
  expect(await canRead(revoked)).toBe(false);
  expect((await site.tryKeep(shared, "train", "--credentials", grant)).status).toBe(4);
  expect(existsSync(partOf(pool, ".pack"))).toBe(true);

  await runOk(KISEKI, ["tenant", "shred", "t", "--data-dir", site.node.dataDir, "--yes"]);
  await until(() => !existsSync(pool), "the pool's deletion");
  expect(await canRead(other)).toBe(false);
});
