/** Staging in mounts of several namespaces, of whole namespaces, and concurrently with wipes and unmounts. */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { readdirSync } from "node:fs";
import { basename, join } from "node:path";
import { until } from "../support/deadline.ts";
import { cleanUp, KISEKI, runOk, TestMount, TestNode, tempDirectory } from "../support/harness.ts";
import { controlOf, poolOf, poolsIn, stage } from "../support/mount/staging.ts";

let node: TestNode;

beforeAll(async () => {
  node = await TestNode.start();
  const settings = ["--data-addr", node.addr, "--tenant", "t", "--credentials", await node.credentials("t")];
  await runOk(KISEKI, ["namespace", "create", "two", ...settings]);
});
afterAll(cleanUp);

const sh = (script: string, ...args: string[]): Promise<string> => runOk("sh", ["-ec", script, "sh", ...args]);
const seen = (path: string): Promise<string> => sh('cd "$1" && ls -lR && find . -type f | LC_ALL=C sort | xargs sha256sum', path);
const outcome = (staging: Promise<unknown>): Promise<string> =>
  staging.then(
    () => "complete",
    (error) => String((error as Error).message),
  );

test("a whole namespace, and a directory of another one, are staged by one mount and read by others, with the node stopped", async () => {
  const cacheDir = tempDirectory("cache-");
  // Only a plaintext pool can be adopted with neither its process nor a node.
  const first = await TestMount.mount(node, { namespace: "default,two", args: ["--cache-dir", cacheDir, "-o", "cache_encryption=off"] });
  await sh(
    'cd "$1" && for n in default two; do mkdir -p $n/d/e; echo $n > $n/d/f; head -c 3000000 /dev/urandom > $n/d/e/big; done',
    first.path,
  );
  const staged = (mount: TestMount): Promise<string[]> => Promise.all(["default", "two/d"].map((path) => seen(join(mount.path, path))));
  const before = await staged(first);
  const [pool = ""] = poolsIn(cacheDir);
  await expect(stage(pool, "/")).rejects.toThrow("/: several namespaces; give a path in one of them, such as /default");
  expect(await stage(pool, "/default")).toMatchObject({ path: "/default", state: "complete", files: 2 });
  expect(await stage(pool, "/two/d")).toMatchObject({ path: "/two/d", state: "complete", files: 2 });
  // The node issues the grant of the last mount.
  await node.jobCredentials();
  await first.kill();
  await node.stop();
  const adopting = ["--cache-dir", cacheDir, "-o", `pool_id=${basename(pool)}`];
  try {
    const both = await TestMount.mount(node, { namespace: "default,two", args: adopting });
    expect(await sh('ls "$1"', both.path)).toBe("default\ntwo\n");
    expect(await staged(both)).toEqual(before);
    await both.kill();
    const one = await TestMount.mount(node, { args: adopting });
    expect(await sh('cat "$1/d/f" && ls "$1/d/e"', one.path)).toBe("default\nbig\n");
    const paths = (await controlOf(pool).stats()).datasets.map(({ path }) => path);
    expect(paths.sort()).toEqual(["/", "/two/d"]);
    await controlOf(pool).release({ path: "/two/d" });
    expect(await sh('cat "$1/d/f"', one.path)).toBe("default\n");
    await one.unmount();
  } finally {
    await node.restart();
  }
  expect(poolsIn(cacheDir)).toEqual([]);
});

test("a wipe or an unmount cancels staging, and leaves nothing", async () => {
  const mount = await TestMount.mount(node);
  const pool = poolOf(mount);
  await sh('mkdir "$1/many" && for i in $(seq 60); do head -c 3000000 /dev/urandom > "$1/many/$i"; done', mount.path);
  const untilFetching = (): Promise<void> => until(() => readdirSync(join(pool, "files")).length > 0, "the first image");
  const wiped = outcome(stage(pool, "/many"));
  await untilFetching();
  await controlOf(pool).wipe();
  expect(["complete", "/many: staging stopped because the caches were wiped"]).toContain(await wiped);
  for (const directory of ["files", "staging"]) expect(readdirSync(join(pool, directory))).toEqual([]);
  expect((await controlOf(pool).stats()).datasets).toEqual([]);
  // The node hangs, and nothing waits for its responses.
  const ended = outcome(stage(pool, "/many"));
  await untilFetching();
  node.freeze();
  try {
    await mount.unmount();
  } finally {
    node.resume();
  }
  await ended;
  expect(poolsIn(join(mount.logFile, "../cache"))).toEqual([]);
});
