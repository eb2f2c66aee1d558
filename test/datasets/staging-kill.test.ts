/** Staging resumes where it stopped after kill -9 at any moment, an interrupt by the user, or its time limit. */
import { afterAll, beforeAll, beforeEach, describe, expect, test } from "bun:test";
import { readdirSync, statSync } from "node:fs";
import { basename, join } from "node:path";
import { until } from "../support/deadline.ts";
import { cleanUp, runOk, TestMount, TestNode, tempDirectory } from "../support/harness.ts";
import { controlOf, poolOf, poolsIn, stage } from "../support/mount/staging.ts";

afterAll(cleanUp);

const FILES = 60;
const KILLS = 8;
const sums = (path: string): Promise<string> => runOk("sh", ["-c", 'cd "$1" && find . -type f | LC_ALL=C sort | xargs cksum', "sh", path]);

/** The images that look complete from outside. Maps each name to the time when it was written. */
function wholeImages(pool: string): Map<string, number> {
  const files = join(pool, "files");
  const images = readdirSync(files).map((name) => ({ name, stat: statSync(join(files, name), { throwIfNoEntry: false }) }));
  return new Map(
    images.flatMap(({ name, stat }) => (stat && stat.size > 0 && stat.blocks * 512 >= stat.size ? [[name, stat.mtimeMs]] : [])),
  );
}

test("[STAGE-6] after kill -9 at any moment the next run resumes and stages the right bytes; a release leaves nothing", async () => {
  await using node = await TestNode.start();
  const writer = await TestMount.mount(node);
  await runOk("sh", [
    "-ec",
    `mkdir -p "$1/set/small" && cd "$1/set"
    for i in $(seq ${FILES}); do head -c 1500000 /dev/urandom > f$i; echo $i > small/$i; done
    head -c 20000000 /dev/urandom > large`,
    "sh",
    writer.path,
  ]);
  const expected = await sums(join(writer.path, "set"));
  await writer.unmount();
  const cacheDir = tempDirectory("cache-");
  // Staging fetches a third of L1 at a time, so the dataset takes about as many steps as there are kills.
  const args = ["--cache-dir", cacheDir, "--cache-l1-max", "48M"];
  let mount = await TestMount.mount(node, { args });
  const [pool = ""] = poolsIn(cacheDir);
  const adopt = () => TestMount.mount(node, { args: [...args, "-o", `pool_id=${basename(pool)}`] });
  const started = performance.now();
  await stage(pool, "/set");
  const takesMs = performance.now() - started;
  await controlOf(pool).release({ path: "/set" });
  let kept = 0;
  for (let i = 0; i < KILLS; i++) {
    const before = wholeImages(pool);
    const staging = stage(pool, "/set").then(
      () => "complete",
      () => "interrupted",
    );
    // Later attempts have less left to stage.
    await Bun.sleep((takesMs * (1 + Math.random())) / KILLS);
    // On a loaded machine, all attempts could otherwise end before their first image.
    if (i === KILLS - 2) await until(() => wholeImages(pool).size > FILES / 2, "half of the images");
    await mount.kill();
    await staging;
    const after = wholeImages(pool);
    for (const [name, writtenMs] of before) if (after.get(name) === writtenMs) kept++;
    expect([...before.keys()].filter((name) => !after.has(name))).toEqual([]);
    mount = await adopt();
  }
  // Staging did not start over each time.
  expect(kept).toBeGreaterThan(0);
  expect(await stage(pool, "/set")).toMatchObject({ state: "complete", files: 2 * FILES + 1 });
  await node.stop();
  expect(await sums(join(mount.path, "set"))).toBe(expected);
  await controlOf(pool).release({ all: true });
  expect(readdirSync(join(pool, "files"))).toEqual([]);
  expect(readdirSync(join(pool, "staging"))).toEqual([]);
  // L2 usage is back to its earlier value, except for chunks that were read meanwhile.
  expect((await controlOf(pool).stats()).l2?.bytes).toBeLessThan(1_000_000);
  await node.restart();
  await mount.unmount();
});

describe("in a mount that keeps running", () => {
  let mount: TestMount;
  let pool: string;
  beforeAll(async () => {
    mount = await TestMount.mount(await TestNode.start());
    pool = poolOf(mount);
    await runOk("sh", ["-ec", "mkdir set; for i in $(seq 40); do head -c 4000000 /dev/urandom > set/f$i; done"], { cwd: mount.path });
  });
  beforeEach(() => controlOf(pool).release({ all: true }));
  afterAll(() => mount.unmount());

  test("[STAGE-6] a cancelled or timed-out run keeps its data, and the next run fetches less", async () => {
    await expect(stage(pool, "/set", 0.05)).rejects.toThrow(
      "/set: not staged within 0.05 s; the data fetched so far is kept for the next attempt",
    );
    expect((await controlOf(pool).stats()).datasets).toMatchObject([{ path: "/set", state: "incomplete" }]);
    // The time limit may pass before the first image is whole. Leaving the loop cancels this run.
    for await (const event of controlOf(pool).stage({ path: "/set" }, new AbortController().signal))
      if (event.type === "progress" && event.progress.filesDone > 0) break;
    await until(async () => (await controlOf(pool).status()).datasets[0]?.state !== "staging", "the end of the cancelled run");
    const there = wholeImages(pool);
    expect(there.size).toBeGreaterThan(0);
    expect(await stage(pool, "/set")).toMatchObject({ state: "complete" });
    const after = wholeImages(pool);
    for (const [name, writtenMs] of there) expect(after.get(name)).toBe(writtenMs);
  });

  test("[STAGE-6] a run resumes after another dataset has encrypted its images again, and both stay intact", async () => {
    for await (const event of controlOf(pool).stage({ path: "/set" }, new AbortController().signal))
      if (event.type === "progress" && event.progress.filesDone > 0) break;
    await until(async () => (await controlOf(pool).status()).datasets[0]?.state !== "staging", "the end of the cancelled run");
    for (const path of ["/", "/set"]) await stage(pool, path);
    const { datasets, l2 } = await controlOf(pool).stats();
    expect([datasets.map(({ state }) => state), l2?.faults]).toEqual([["complete", "complete"], {}]);
  });
});
