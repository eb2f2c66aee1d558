/** The requests, disk reads and disk space of staging, behind a store that can hold its responses. */
import { afterAll, afterEach, beforeAll, expect, test } from "bun:test";
import { randomBytes } from "node:crypto";
import { readdirSync, readFileSync, rmSync, statfsSync, writeFileSync } from "node:fs";
import { basename, join } from "node:path";
import { CHUNK_MAX_BYTES } from "#common/protocol/limits.ts";
import { mountArguments } from "../support/cli.ts";
import { until } from "../support/deadline.ts";
import { allowWarnings, cleanUp, KISEKI, runOk, TestMount, TestNode, tempDirectory } from "../support/harness.ts";
import { POOL_FORMS } from "../support/mount/l2.ts";
import { controlOf, poolsIn, stage } from "../support/mount/staging.ts";
import { smallDisk } from "../support/node/disk.ts";
import { SCRIPTED_KEYS, ScriptedS3 } from "../support/stores/scripted-s3.ts";

/** The sizes of the files in /model, in whole chunks. */
const CHUNKS = { a: 8, b: 10 };
const FILE_BYTES = CHUNKS.a * CHUNK_MAX_BYTES;
/** A hold ends by itself before the node takes the store for unreachable, after 8 s. */
const HOLD_MS = 7_000;
const s3 = new ScriptedS3();
const fileOfKey = new Map<string, string>();
let node: TestNode;
let original: string;
let release = (): void => {};

beforeAll(async () => {
  node = await TestNode.start({ args: [...s3.args, "--chunk-cache-max", "0"], env: SCRIPTED_KEYS });
  const source = tempDirectory("source-");
  original = join(source, "a");
  // Staging takes the files in the order of their creation.
  for (const [name, chunks] of Object.entries(CHUNKS)) {
    const before = new Set(s3.bucket.chunkKeys);
    writeFileSync(join(source, name), randomBytes(chunks * CHUNK_MAX_BYTES));
    await runOk(KISEKI, ["sync", source, "kiseki://default/model", ...(await mountArguments(node))]);
    for (const key of s3.bucket.chunkKeys) if (!before.has(key)) fileOfKey.set(key, name);
  }
});
afterEach(() => release());
afterAll(() => cleanUp().finally(() => s3[Symbol.dispose]()));

/** Records the store's reads of the files' chunks from now on, and holds the chosen ones until release(). The first has the number 1. */
function watchGets(isHeld: (number: number, file: string) => boolean) {
  allowWarnings("the chunk store can't be reached");
  const keys: string[] = [];
  /** `times` has each number of times that a chunk was read. */
  const gets = {
    heldBytes: 0,
    times: () => [
      ...new Set(
        Map.groupBy(keys, String)
          .values()
          .map(({ length }) => length),
      ),
    ],
  };
  const { promise, resolve } = Promise.withResolvers<void>();
  release = resolve;
  s3.rule = (request) => {
    const [key = ""] = request.keys;
    const file = fileOfKey.get(key);
    if (request.kind !== "get" || file === undefined || !isHeld(keys.push(key), file)) return undefined;
    const bytes = s3.bucket.objects.get(key)?.bytes.length ?? 0;
    gets.heldBytes += bytes;
    setTimeout(resolve, HOLD_MS).unref();
    return promise.then(() => {
      gets.heldBytes -= bytes;
      return s3.bucket.execute(request);
    });
  };
  return gets;
}

async function mountWithPool(args: string[], cacheDir = tempDirectory("cache-")) {
  const mount = await TestMount.mount(node, { args: ["--cache-dir", cacheDir, ...args] });
  const [pool = ""] = poolsIn(cacheDir);
  const adopt = (): Promise<TestMount> =>
    TestMount.mount(node, { args: ["--cache-dir", cacheDir, ...args, "-o", `pool_id=${basename(pool)}`] });
  return { mount, pool, adopt };
}

test("a dataset that exceeds cache_l2_max gets only the remedies for that", async () => {
  const { mount, pool } = await mountWithPool(["-o", "cache_l2_max=20M"]);
  await expect(stage(pool, "/model/a")).rejects.toThrow(/bytes in use; release another dataset, or raise cache_l2_max$/);
  await mount.unmount();
});

test("[STAGE-12] of three jobs with their own cache_dir on a disk for two, two get their dataset, and the third fetches nothing", async () => {
  const disk = await smallDisk("128M");
  const jobs = await Promise.all(["1", "2", "3"].map((name) => mountWithPool([], join(disk, name))));
  const gets = watchGets(() => true);
  const results = await Promise.allSettled(jobs.map(({ pool }) => stage(pool, "/model/a").finally(release)));
  expect(results.flatMap((result) => (result.status === "rejected" ? result.reason.message : []))).toEqual([
    expect.stringContaining(`CacheCapacityExceeded: not enough free space for ${FILE_BYTES} more bytes`),
  ]);
  expect(gets.times()).toEqual([2]);
  await Promise.all(jobs.map(({ mount }) => mount.unmount()));
});

test("[STAGE-6, STAGE-12] a staging holds its space from the start, and a kill frees what it has not written", async () => {
  const disk = await smallDisk("64M");
  const { mount, pool, adopt } = await mountWithPool([], join(disk, "cache"));
  const freeBytes = (): number => statfsSync(disk).bfree * statfsSync(disk).bsize;
  const before = freeBytes();
  const gets = watchGets(() => true);
  const staged = stage(pool, "/model/a").catch(() => null);
  await until(() => gets.heldBytes > 0, "the first fetch");
  expect(before - freeBytes()).toBeGreaterThanOrEqual(FILE_BYTES);
  await mount.kill();
  release();
  expect(await staged).toBeNull();
  await until(() => before - freeBytes() < FILE_BYTES, "the free space");
  // The disk is too small to count the dataset twice.
  await using second = await adopt();
  expect(await stage(pool, "/model/a")).toMatchObject({ state: "complete" });
  await second.unmount();
});

test("[STAGE-13] staging has more than 8 chunks in flight once the first have arrived", async () => {
  const { mount, pool } = await mountWithPool([]);
  const gets = watchGets((number) => number > CHUNKS.a);
  const staged = stage(pool, "/model");
  await until(() => gets.heldBytes >= FILE_BYTES + CHUNK_MAX_BYTES, "more chunks in flight");
  release();
  await staged;
  expect(gets.times()).toEqual([1]);
  await mount.unmount();
});

test("[STAGE-14] a read during staging does not fetch the chunks that are stored already", async () => {
  // The smallest L1 has one chunk in flight, so the request for b shows that all of a is stored.
  const { mount, pool } = await mountWithPool(["--cache-l1-max", "16M"]);
  const gets = watchGets((_, file) => file === "b");
  const staged = stage(pool, "/model");
  await until(() => gets.heldBytes > 0, "the second file");
  await runOk("cmp", [original, join(mount.path, "model/a")]);
  release();
  await staged;
  expect(gets.times()).toEqual([1]);
  await mount.unmount();
});

test.each(POOL_FORMS)("[STAGE-4] %s pool: adoption reads only a plaintext pool, and notices a lost file in both", async (form, args) => {
  allowWarnings("disk cache:", "is incomplete");
  const { mount, pool, adopt } = await mountWithPool(args);
  await stage(pool, "/model/a");
  await mount.kill();
  const second = await adopt();
  // Staging waits for the adoption's check.
  await stage(pool, "/model/a");
  const readBytes = Number(readFileSync(`/proc/${second.pid}/io`, "utf8").match(/^rchar: (\d+)/)?.[1]);
  expect(Math.floor(readBytes / FILE_BYTES)).toBe(form === "plaintext" ? 1 : 0);
  await second.kill();
  for (const name of readdirSync(join(pool, "files"))) rmSync(join(pool, "files", name));
  await using third = await adopt();
  await until(async () => (await controlOf(pool).status()).datasets[0]?.state === "incomplete", "the loss to be noticed");
  await third.unmount();
});
