/** kiseki warmup fills the disk cache, and changes no result. */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { join } from "node:path";
import { mountArguments } from "../support/cli.ts";
import { cleanUp, KISEKI, run, runOk, TestMount, TestNode } from "../support/harness.ts";
import { controlOf, poolOf } from "../support/mount/staging.ts";
import { releaseBinary } from "../support/releases.ts";

let node: TestNode;
let other: TestMount;
let released: string;

beforeAll(async () => {
  released = await releaseBinary();
  node = await TestNode.start();
  other = await TestMount.mount(node);
});
afterAll(cleanUp);

const sh = (script: string, cwd: string): Promise<string> => runOk("sh", ["-ec", `cd "$1"; ${script}`, "sh", cwd]);
const SEEN = "ls; cksum *";
const ADD = `flock lock sh -c 'echo $(($(cat counter) + 1)) > counter'`;

async function createSet(name: string): Promise<string> {
  await sh(`mkdir ${name}; cd ${name}; touch lock; echo 0 > counter; seq 100000 > large; seq 5 > gone; sync .`, other.path);
  return join(other.path, name);
}

async function expectLive(here: string, there: string): Promise<void> {
  const before = Number(await sh("cat counter", here));
  await sh(`${ADD}; echo more >> large; rm -f gone; touch new${before}`, there);
  await sh(ADD, here);
  expect(await sh("cat counter", there)).toBe(`${before + 2}\n`);
  expect(await sh(SEEN, here)).toBe(await sh(SEEN, there));
}

test("[CACHE-11] a warmed directory shows other mounts' changes, also after a rollback and an upgrade", async () => {
  const there = await createSet("live");
  await using mount = await TestMount.mount(node);
  const here = join(mount.path, "live");
  for (const binary of [null, released, KISEKI]) {
    if (binary !== released) await runOk(KISEKI, ["warmup", here]);
    if (binary !== null) await runOk(binary, ["mount", "--replace", mount.path]);
    await expectLive(here, there);
  }
  expect(await runOk(KISEKI, ["stage", "--release", here])).toContain("released /live");
  await mount.unmount();
});

test("[CACHE-11] the disk cache serves warmed files, small ones too", async () => {
  await using own = await TestNode.start();
  await using writer = await TestMount.mount(own);
  const create = "for i in 1 2 3 4 5 6; do seq $((i * 900)) > small$i; done; seq 500000 > large";
  const sums = await sh(`mkdir set; cd set; ${create}; cksum small*; sync .`, writer.path);
  await writer.unmount();
  await using mount = await TestMount.mount(own, { args: ["-o", "soft,timeo=10"] });
  const here = join(mount.path, "set");
  expect(JSON.parse(await runOk(KISEKI, ["warmup", "--json", here]))).toMatchObject({ path: "/set", files: 7 });
  await sh("seq 500000 | cmp - large", here);
  expect((await controlOf(poolOf(mount)).stats()).reads).toMatchObject({ misses: 0 });
  // A listing fetches the attributes, but no content.
  await sh("ls -l", here);
  await own.stop();
  expect(await sh("cksum small*", here)).toBe(sums);
});

test("[CACHE-11] staging freezes a warmed directory, and warming leaves a staged one as it is", async () => {
  const there = await createSet("frozen");
  await using mount = await TestMount.mount(node);
  const here = join(mount.path, "frozen");
  const datasets = async () => (await controlOf(poolOf(mount)).status()).datasets;
  await runOk(KISEKI, ["warmup", here]);
  expect(await datasets()).toMatchObject([{ state: "complete", warmed: true }]);
  await runOk(KISEKI, ["stage", here]);
  const staged = await sh(SEEN, here);
  await sh("echo 1 > counter; echo more >> large", there);
  for (const path of [here, join(here, "large")]) await runOk(KISEKI, ["warmup", path]);
  expect(await sh(SEEN, here)).toBe(staged);
  await mount.unmount();
});

test("[CACHE-11] a mount of several namespaces stays live, and its snapshots can be warmed", async () => {
  const there = await createSet("several");
  await runOk(KISEKI, ["namespace", "create", "second", ...(await mountArguments(node))]);
  await using mount = await TestMount.mount(node, { namespace: "all", hasTenantKey: true });
  await runOk(KISEKI, ["snapshot", "create", join(mount.path, "default"), "v1"]);
  for (const path of ["/default/several", "/default/.kiseki/snapshots/v1/several"])
    expect(JSON.parse(await runOk(KISEKI, ["warmup", "--json", mount.path + path]))).toMatchObject({ path, files: 4 });
  await expectLive(join(mount.path, "default/several"), there);
  await mount.unmount();
});

test.each(["this release", "0.10.0"])("[CACHE-11, STAGE-7] on a mount of %s, links are followed or reported", async (release) => {
  const name = release === "0.10.0" ? "old" : "new";
  const there = await createSet(name);
  const links = `ln -s ../${name} set; ln -s set/large twice; ln -s nothing dangling; ln -s loop loop; ln -s /etc outside; ln -s .. parent`;
  await sh(`mkdir ${name}-links; cd ${name}-links; ${links}; sync .`, other.path);
  await using mount = await TestMount.mount(node, { binary: release === "0.10.0" ? released : KISEKI });
  const { status, stdout, stderr } = await run(KISEKI, ["warmup", "--json", join(mount.path, `${name}-links`)]);
  expect([status, JSON.parse(stdout).bytes]).toEqual([0, 588_907]);
  expect(stderr.match(/-links\/.*not staged.*/g)?.sort()).toEqual([
    "-links/dangling: not staged: its target nothing does not exist",
    "-links/loop: not staged: its target loop leads through too many symbolic links",
    "-links/outside: not staged: its target /etc is outside the namespace",
    "-links/parent: not staged: its target .. contains the dataset; stage it instead",
  ]);
  await expectLive(join(mount.path, name), there);
  await mount.unmount();
});
