/** A staging copies what the machine's other kept pools have, and fetches only the rest. */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { existsSync, readFileSync, utimesSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { allowWarnings, cleanUp, KISEKI, runOk, TestMount, tempDirectory } from "../support/harness.ts";
import { longTest } from "../support/long.ts";
import { KeptSite, keptIn, partOf, rot, sharedPath, TRAIN_BYTES } from "./kept-site.ts";

/** The most that a snapshot with 1 % of changes may fetch, as a part of the dataset. */
const CHANGES_MAX = 0.05;

let site: KeptSite;

/** Changes the originals with a script, and takes a snapshot of the result. */
async function snapshot(name: string, script: string): Promise<void> {
  await runOk("bash", ["-ec", script], { cwd: site.original });
  await site.admin("sync", "--delete", "--checksum", site.original, "kiseki://default/");
  await site.admin("snapshot", "create", "kiseki://default", name);
}

/** Compares a kept dataset with its original, and requires that the pools have all of it. */
async function expectWhole(shared: string, snapshot: string, name = "train"): Promise<void> {
  const mount = await site.mount(shared, `snapshot=${snapshot}`);
  expect(await site.cost(() => site.epoch(mount, name))).toBeLessThan(0.02);
  await mount.unmount();
}

beforeAll(async () => {
  site = await KeptSite.start();
});
afterAll(cleanUp);

test("[KEPT-12] an unchanged snapshot, a subdirectory and a parent fetch only what no pool has", async () => {
  const shared = sharedPath();
  const cost = (location: string) => site.cost(() => site.keep(shared, `kiseki://default@${location}`));
  expect(await cost("v1/train/pictures")).toBeWithin(0.55, 0.6);
  expect(await cost("v1/train")).toBeWithin(0.45, 0.5);
  expect([await cost("v2/train/labels"), await cost("v2/train")].filter((part) => part > CHANGES_MAX)).toEqual([]);
  await expectWhole(shared, "v2");
});

test("[KEPT-12] a corrupt source costs only a fetch, and is reported to its owner", async () => {
  allowWarnings("a block fails its checksum", "a kept pool is corrupt");
  for (const [suffix, at] of [
    [".pack", 1_000_000],
    ["-inline", 300_000],
  ] as const) {
    const shared = sharedPath();
    const source = await site.keep(shared, "train");
    await rot(partOf(source, suffix), at, 8_192);
    expect(await site.cost(() => site.keep(shared, "kiseki://default@v2/train"))).toBeGreaterThan(0.01);
    await expectWhole(shared, "v2");
    expect(await site.keep(shared, "train")).not.toBe(source);
  }
});

test("[KEPT-5, KEPT-12] a source gives way last, and then costs only a fetch", async () => {
  const shared = sharedPath();
  const [source, other] = [await site.keep(shared, "a"), await site.keep(shared, "b")];
  utimesSync(join(source, "use.lock"), new Date(Date.now() - 60_000), new Date(Date.now() - 60_000));
  expect(await site.cost(() => site.keep(shared, "kiseki://default@v2/a", "--cache-dir-max", "40M"))).toBeLessThan(CHANGES_MAX);
  expect([source, other].map(existsSync)).toEqual([true, false]);

  const small = sharedPath();
  await site.keep(small, "a");
  await site.keep(small, "kiseki://default@v2/a", "--cache-dir-max", "24M");
  expect(await keptIn(small)).toHaveLength(1);
  await expectWhole(small, "v2", "a");
});

test("[KEPT-1] a staging of many shards looks into each pool a fixed number of times", async () => {
  const [shared, scratch] = [sharedPath(), tempDirectory("shards-")];
  const shards = Array.from({ length: 24 }, (_, i) => `/train/labels/sample${String(i).padStart(2, "0")}`);
  writeFileSync(join(scratch, "list"), shards.join("\n"));
  const access = ["--data-addr", site.node.addr, "--credentials", site.grant, "--snapshot", "v1", "--cache-shared", shared];
  const recordsReadPerShard = async (): Promise<number> => {
    const strace = ["--seccomp-bpf", "-f", "-qq", "-e", "trace=openat", "-o", join(scratch, "trace")];
    await runOk("strace", [...strace, KISEKI, "stage", "--keep", "--from-file", join(scratch, "list"), ...access]);
    return (readFileSync(join(scratch, "trace"), "utf8").match(/kept\.json", O_RDONLY/g)?.length ?? 0) / shards.length;
  };
  expect(await recordsReadPerShard()).toBeWithin(1, 10);
  expect(await recordsReadPerShard()).toBeWithin(1, 3);
});

test("[KEPT-12] a job fetches only the changes of a new snapshot, and its pool then stands alone", async () => {
  const shared = sharedPath();
  const source = await site.keep(shared, "train");
  await snapshot(
    "changed",
    `cd train; head -c 110000 /dev/urandom > pictures/sample01; head -c 6000 /dev/urandom | tee labels/sample01 > labels/new
     rm labels/sample02 pictures/sample02; mv labels/sample03 moved; chmod 600 labels/sample04`,
  );
  await site.admin("tenant", "rotate", "t");
  const mount = await site.mount(shared, "snapshot=changed");
  expect(await site.cost(() => runOk(KISEKI, ["stage", join(mount.path, "train")]))).toBeLessThan(CHANGES_MAX);
  await mount.unmount();
  await runOk(KISEKI, ["stage", "--delete-kept", source]);
  await expectWhole(shared, "changed");
  expect((await keptIn(shared))[0]?.bytes).toBeLessThan(1.25 * TRAIN_BYTES);
});

test("[KEPT-12] nothing is taken from the pool of a deleted namespace, although the new one repeats its numbers and versions", async () => {
  const shared = sharedPath();
  const credentials = await site.node.credentials("t");
  for (const round of [1, 2]) {
    const tree = tempDirectory("again-");
    await runOk("bash", ["-ec", "for size in 100 20000 200000; do head -c $size /dev/urandom > $size; done"], { cwd: tree });
    await site.admin("namespace", "create", "again");
    await site.admin("sync", tree, "kiseki://again/data");
    await site.admin("snapshot", "create", "kiseki://again", "v1");
    await site.keep(shared, "kiseki://again@v1/data", "--credentials", credentials);
    const mount = await TestMount.mount(site.node, { namespace: "again", args: ["-o", `snapshot=v1,cache_shared=${shared}`] });
    await runOk("diff", ["--recursive", tree, join(mount.path, "data")]);
    await mount.unmount();
    expect(await keptIn(shared)).toHaveLength(round);
    await site.admin("namespace", "delete", "again", "--keep", "0", "--force");
  }
});

test("[KEPT-12] beside an old pool, changed small files are fetched together, and the others not at all", async () => {
  const [files, fileBytes] = [600, 4_000];
  const shared = sharedPath();
  const staging = async (name: string): Promise<{ requests: number; part: number }> => {
    const before = await site.recordRequests();
    const part = await site.cost(() => site.keep(shared, `kiseki://default@${name}/small`), files * fileBytes);
    return { requests: (await site.recordRequests()) - before, part };
  };
  const rewrite = (count: number): string =>
    `mkdir -p small; head -c ${count * fileBytes} /dev/urandom | split -a 3 -b ${fileBytes} - small/`;
  await snapshot("small-0", rewrite(files));
  const empty = await staging("small-0");
  for (const percent of [40, 100]) {
    await snapshot(`small-${percent}`, rewrite((files * percent) / 100));
    const { requests, part } = await staging(`small-${percent}`);
    expect(requests).toBeWithin(1, empty.requests + 5);
    expect(part).toBeWithin(percent / 100, percent / 100 + 0.25);
    await expectWhole(shared, `small-${percent}`, "small");
  }
});

longTest(
  "[KEPT-12] 1 % more of 10,000 files cost less than a twentieth, also under a limit that makes the staging list them twice",
  async () => {
    const fill = (prefix: string, pictures: number): string => `mkdir -p many; cd many
    head -c ${pictures * 110_000} /dev/urandom | split -a 5 -b 110000 - ${prefix}-picture-
    head -c ${4 * pictures * 12_000} /dev/urandom | split -a 5 -b 12000 - ${prefix}-label-`;
    const shared = sharedPath();
    const keep = (name: string) => site.cost(() => site.keep(shared, `kiseki://default@${name}/many`, "--cache-dir-max", "700M"));
    await snapshot("many-1", fill("old", 2_000));
    const first = await keep("many-1");
    await snapshot("many-2", fill("new", 20));
    expect((await keep("many-2")) / first).toBeLessThan(CHANGES_MAX);
  },
);

// This comes last, because it changes every label of the live tree.
test("[KEPT-12, ATTR-8] files whose atime has changed are copied from the previous snapshot's pool", async () => {
  const shared = sharedPath();
  await using live = await TestMount.mount(site.node);
  const eachLabel = (command: string) => runOk("sh", ["-ec", `${command} train/labels/*; sync .`], { cwd: live.path });
  await eachLabel("touch -a -d '40 days ago'");
  await site.admin("snapshot", "create", "kiseki://default", "unread");
  await site.keep(shared, "kiseki://default@unread/train");
  await eachLabel("cksum");
  expect(await runOk("find", [join(live.path, "train"), "-atime", "+30"])).toBe("");
  await site.admin("snapshot", "create", "kiseki://default", "read");
  expect(await site.cost(() => site.keep(shared, "kiseki://default@read/train"))).toBeLessThan(0.02);
  await expectWhole(shared, "read");
});
