/** Kept pools beside corruption, a stager that dies or stalls, a power failure, and a disk that hangs. */
import { afterAll, beforeAll, beforeEach, expect, test } from "bun:test";
import { existsSync, readdirSync, readFileSync, rmSync, statSync, truncateSync, writeFileSync } from "node:fs";
import { basename, join } from "node:path";
import type { ReportedProgress } from "#client/control/control.ts";
import { Chance, SEED } from "../random/settings.ts";
import { until } from "../support/deadline.ts";
import { allowWarnings, cleanUp, declareFault, KISEKI, onCleanUp, runOk } from "../support/harness.ts";
import { IS_LONG, longTest } from "../support/long.ts";
import { cacheStats } from "../support/mount/l2.ts";
import { controlOf, poolOf } from "../support/mount/staging.ts";
import { FailingDisk, smallDisk } from "../support/node/disk.ts";
import { KeptSite, keptIn, partOf, rot, SET_BYTES, sharedPath } from "./kept-site.ts";

const PAGE_BYTES = 4_096;
/** With 16M of memory, a dataset then takes several round trips of this length. */
const SLOW_MS = 400;

let site: KeptSite;

beforeAll(async () => {
  site = await KeptSite.start();
});
beforeEach(() => {
  declareFault();
  site.relay.roundTripMs = 0;
});
afterAll(cleanUp);

/** Starts a stager of all datasets, and suspends it when it has stored a part. */
async function suspendedStager(shared: string): Promise<Bun.Subprocess> {
  site.relay.roundTripMs = SLOW_MS / 4;
  const stager = site.spawnKeep(shared, "");
  const bytesDone = (): number => {
    const build = join(shared, "build");
    const lock = existsSync(build) ? readdirSync(build).find((name) => /^[0-9a-f]{32}\.lock$/.test(name)) : undefined;
    return Number((lock && /"bytesDone":(\d+)/.exec(readFileSync(join(build, lock), "utf8"))?.[1]) ?? 0);
  };
  await until(() => bytesDone() > 0, "the stager's progress");
  site.relay.roundTripMs = SLOW_MS;
  await until(() => bytesDone() > SET_BYTES / 2, "the stager's progress");
  stager.kill("SIGSTOP");
  site.relay.roundTripMs = 0;
  return stager;
}

const faults: [name: string, inject: (pool: string) => unknown][] = [
  ["a rotten small file", (pool) => rot(partOf(pool, "-inline"), 300_000)],
  ["a deleted pack", (pool) => rmSync(partOf(pool, ".pack"))],
  ["a rotten header of the manifest", (pool) => rot(partOf(pool, ".manifest"), 0, 16)],
  ["a rotten pack", (pool) => rot(partOf(pool, ".pack"), 2_000_000, 2 * PAGE_BYTES)],
  ["a truncated manifest", (pool) => truncateSync(partOf(pool, ".manifest"), 20 * PAGE_BYTES)],
  ["a corrupt key", (pool) => rot(join(pool, "pool.key"), 60)],
  ["an empty record", (pool) => truncateSync(join(pool, "kept.json"))],
];

test.each(IS_LONG ? faults : faults.slice(0, 3))("[KEPT-7] %s costs no read, and the next job replaces the pool", async (_, inject) => {
  const shared = sharedPath();
  const corrupt = await site.keep(shared, "train");
  await inject(corrupt);
  await site.job(shared);
  const replacement = await site.keep(shared, "train");
  expect(replacement).not.toBe(corrupt);
  expect(await keptIn(shared)).toMatchObject([{ path: replacement, state: "complete" }]);
});

longTest(
  "[KEPT-7, CACHE-5] no rotten byte of a manifest gives a wrong result",
  async () => {
    allowWarnings("a reader thread has failed");
    const shared = sharedPath();
    const manifest = partOf(await site.keep(shared, "train"), ".manifest");
    const chance = new Chance(SEED);
    const pages = statSync(manifest).size / PAGE_BYTES;
    for (let round = 0; round < 60; round++) {
      // The start of a page has its header and the offsets of its cells.
      const at = chance.below(pages) * PAGE_BYTES + chance.below(round % 2 === 0 ? 24 : PAGE_BYTES);
      await rot(manifest, at);
      await site.job(shared);
      await rot(manifest, at);
    }
  },
  600_000,
);

test("[KEPT-7] --verify finds a fault that no read has met, and the mount changes to the new pool", async () => {
  const shared = sharedPath();
  const pool = await site.keep(shared, "train");
  const mount = await site.mount(shared);
  const stage = (...words: string[]) => runOk(KISEKI, ["stage", join(mount.path, "train"), ...words]);
  expect(await site.cost(async () => expect(await stage("--verify")).toContain(basename(pool)))).toBeLessThan(0.02);
  await rot(partOf(pool, ".pack"), 5_000_000, 2 * PAGE_BYTES);
  expect(await stage()).toContain(basename(pool));
  expect(await stage("--verify")).not.toContain(basename(pool));
  expect(await site.cost(() => site.epoch(mount))).toBeLessThan(0.02);
  await mount.unmount();
});

longTest("[KEPT-7] without space for two pools, jobs use the corrupt one until its last user replaces it", async () => {
  const shared = sharedPath();
  const pool = await site.keep(shared, "a");
  const mount = await site.mount(shared, "cache_dir_max=24M");
  await rot(partOf(pool, ".pack"), 5_000_000, 2 * PAGE_BYTES);
  await site.epoch(mount, "a");
  const warned = { status: 0, stdout: `${pool}\n`, stderr: expect.stringContaining("its kept pool is corrupt") };
  expect(await site.tryKeep(shared, "a", "--cache-dir-max", "24M", "--verify")).toMatchObject(warned);
  expect(await runOk(KISEKI, ["stage", join(mount.path, "a")])).not.toContain(basename(pool));
  expect(await keptIn(shared)).toMatchObject([{ state: "complete" }]);
  await mount.unmount();
});

test("[KEPT-8] a waiting job shows the stager's progress, and resumes its work when it dies", async () => {
  const shared = sharedPath();
  const mount = await site.mount(shared);
  const stager = await suspendedStager(shared);
  let shown: ReportedProgress | undefined;
  for await (const event of controlOf(poolOf(mount)).stage({ path: "/" }, AbortSignal.timeout(120_000))) {
    expect(event.type).not.toBe("failed");
    if (event.type !== "progress" || event.progress.waiting !== true || shown !== undefined) continue;
    shown = event.progress;
    stager.kill("SIGKILL");
  }
  expect(shown?.bytesDone).toBeGreaterThan(SET_BYTES / 2);
  expect((await cacheStats(mount)).transport.tlsBytes).toBeLessThan(1.05 * ((shown?.bytes ?? 0) - (shown?.bytesDone ?? 0)));
  expect(await site.cost(() => site.epoch(mount, "."))).toBeLessThan(0.02);
  expect(await keptIn(shared)).toMatchObject([{ state: "complete" }]);
  await mount.unmount();
});

longTest("[KEPT-8] a waiting job takes over from a suspended stager, whose space it needs, and which then uses its pool", async () => {
  const shared = join(await smallDisk("80M"), "shared");
  const stager = await suspendedStager(shared);
  const pool = await site.keep(shared, "");
  const cost = await site.cost(async () => {
    stager.kill("SIGCONT");
    expect(await stager.exited).toBe(0);
  }, 4 * SET_BYTES);
  expect(cost).toBeLessThan(0.5);
  expect((await keptIn(shared)).filter(({ state }) => state !== "unfinished")).toMatchObject([{ path: pool, state: "complete" }]);
  expect(await site.job(shared)).toBeLessThan(0.02);
});

test("[KEPT-6] a pool of an unknown format is left alone, and an unfinished one of an earlier boot is not resumed", async () => {
  const shared = sharedPath();
  const change = (pool: string, fields: object): void => {
    const path = join(pool, "kept.json");
    writeFileSync(path, JSON.stringify({ ...JSON.parse(readFileSync(path, "utf8")), ...fields }));
  };
  const future = await site.keep(shared, "train");
  change(future, { format: 2, content: "of another form" });
  const stager = await suspendedStager(shared);
  stager.kill("SIGKILL");
  await stager.exited;
  const unfinished = (await keptIn(shared)).find(({ state }) => state === "unfinished")?.path as string;
  change(unfinished, { boot: "earlier" });
  expect(basename(await site.keep(shared, ""))).not.toBe(basename(unfinished));
  const present = await site.keep(shared, "train");
  change(present, { boot: "earlier" });
  expect(await site.keep(shared, "train")).toBe(present);
  expect((await keptIn(shared)).map(({ state }) => state).sort()).toEqual(["complete", "complete", "unknown"]);
  await runOk(KISEKI, ["stage", "--delete-kept", future]);
});

test("[KEPT-6] a power failure loses no finished pool, and leaves no half one", async () => {
  const disk = await FailingDisk.create("160M");
  const shared = join(disk.path, "shared");
  const pool = await site.keep(shared, "train");
  await disk.losePower(async () => {});
  expect(await site.cost(async () => expect(await site.keep(shared, "train", "--verify")).toBe(pool))).toBeLessThan(0.02);

  const stager = await suspendedStager(shared);
  // The names reach the disk, and the manifest's content does not.
  await runOk("sync", [join(shared, "build")]);
  await disk.losePower(async () => {
    stager.kill("SIGKILL");
    await stager.exited;
  });
  expect((await keptIn(shared)).filter(({ state }) => state === "complete")).toMatchObject([{ path: pool }]);
  await site.keep(shared, "");
  await runOk(KISEKI, ["stage", "--delete-kept", pool]);
  const mount = await site.mount(shared);
  expect(await site.cost(() => site.epoch(mount, "."))).toBeLessThan(0.02);
  await mount.unmount();
});

test("[KEPT-9] while the disk of a kept pool hangs, its files come from the node, and afterwards from the pool again", async () => {
  const disk = await FailingDisk.create("64M");
  onCleanUp({ end: () => disk.heal(), endNow: () => disk.heal() });
  const shared = join(disk.path, "shared");
  const pool = await site.keep(shared, "train");
  const mount = await site.mount(shared);
  await runOk(KISEKI, ["stage", join(mount.path, "train")]);
  for (const file of [partOf(pool, ".manifest"), partOf(pool, "-inline")])
    await runOk("dd", [`if=${file}`, "iflag=nocache", "count=0", "status=none"]);
  disk.hang();
  await site.epoch(mount);
  expect(await cacheStats(mount)).toMatchObject({ datasets: [], l2: { faults: { timeout: expect.any(Number) } } });
  disk.heal();
  const isServed = async (): Promise<boolean> => (await cacheStats(mount)).datasets.length > 0;
  await until(() => site.epoch(mount).then(isServed), "the pool to be served again");
  expect(await site.keep(shared, "train")).toBe(pool);
  await mount.unmount();
});
