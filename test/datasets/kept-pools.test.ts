/** Kept pools: what jobs share, and who may read and change it. */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { chmodSync, chownSync, copyFileSync, existsSync, mkdirSync, readdirSync, readFileSync, statSync, writeFileSync } from "node:fs";
import { basename, dirname, join } from "node:path";
import { kiseki, mountpoint } from "../support/cli.ts";
import { until } from "../support/deadline.ts";
import { allowWarnings, cleanUp, KISEKI, run, runOk, tempDirectory } from "../support/harness.ts";
import { cacheStats, filesBelow } from "../support/mount/l2.ts";
import { bytesByReaders, epochs, readersOf } from "../support/mount/readers.ts";
import { runAs, runOkAs } from "../support/posix/users.ts";
import { KeptSite, keptIn, MARKER, partOf, rot, sharedPath, TRAIN_BYTES } from "./kept-site.ts";

/** fusermount3 needs a user with a name. */
const NOBODY = { uid: 65_534, groups: [] };

let site: KeptSite;
/** A directory with a pool of /train, which no test changes. */
let shared: string;
let pool: string;

beforeAll(async () => {
  site = await KeptSite.start();
  shared = sharedPath();
  pool = await site.keep(shared, "train");
});
afterAll(cleanUp);

test("[KEPT-1] jobs with different grants fetch a dataset once, and a later job fetches nothing", async () => {
  const directory = sharedPath();
  const grants = [site.grant, await site.issue("default@v1"), site.grant];
  const job = async (grant: string) => {
    const at = mountpoint();
    const options = `snapshot=v1,cache_l1_max=16M,cache_shared=${directory},cache_dir=${tempDirectory("own-")}/cache`;
    const compare = ["diff", "-r", "--no-dereference", join(site.original, "train"), join(at, "train")];
    const access = ["--data-addr", site.relay.addr, "--credentials", grant];
    expect(await kiseki(["run", at, ...access, "-o", options, "--stage", "/train", "--", ...compare])).toMatchObject({
      status: 0,
      stdout: "",
    });
  };
  expect(await site.cost(() => Promise.all(grants.map(job)))).toBeWithin(1, 1.1);
  expect(await keptIn(directory)).toMatchObject([{ state: "complete", users: [] }]);
  expect(Number.parseInt(await runOk("du", ["--summarize", "--block-size=1", directory]), 10) / TRAIN_BYTES).toBeWithin(1, 1.25);
  expect(await site.cost(() => job(grants[1] as string))).toBeLessThan(0.02);
});

test("[KEPT-1, STAGE-11] reader threads serve a kept pool beside a plaintext one, and the statistics count its reads", async () => {
  const mount = await site.mount(shared, "cache_encryption=off");
  expect(await runOk(KISEKI, ["stage", join(mount.path, "train")])).toEndWith(`in kept pool ${basename(pool)}\n`);
  await until(() => readersOf(mount).size > 0, "the reader threads");
  const both = [join(site.original, "train/pictures"), join(mount.path, "train/pictures")] as const;
  await until(() => epochs(...both).then(() => bytesByReaders(mount) > 1_000_000), "replies of the reader threads");
  await site.epoch(mount);
  const { reads, l2, datasets } = await cacheStats(mount);
  expect(datasets).toMatchObject([{ path: "/train", state: "complete", files: 143, keptPool: basename(pool) }]);
  expect(reads.misses).toBe(0);
  expect(reads.l2Hits).toBeGreaterThanOrEqual((TRAIN_BYTES - 600_000) / 65_536);
  expect(l2?.pinnedBytes).toBe(datasets[0]?.bytes as number);
  expect(await keptIn(shared)).toMatchObject([{ users: [`process ${mount.pid}`] }]);

  await runOk(KISEKI, ["stage", "--release", join(mount.path, "train")]);
  await until(async () => (await keptIn(shared))[0]?.users.length === 0, "the pool to be unused");
  // The blocks that the main thread has served stay in memory. Their number depends on when the reader threads took over.
  const inMemory = (await cacheStats(mount)).l1.bytes / TRAIN_BYTES;
  expect(await site.cost(() => site.epoch(mount))).toBeGreaterThan(Math.max(600_000 / TRAIN_BYTES, 0.99 - inMemory));
  await mount.unmount();
});

test("[KEPT-1] a live upgrade and a crash keep the pool in use, and an outage costs no read", async () => {
  const mount = await site.mount(shared);
  await site.epoch(mount);
  await runOk(KISEKI, ["mount", "--replace", mount.path]);
  await site.epoch(mount);
  await site.node.stop();
  await site.epoch(mount);
  await site.node.restart();
  const { pid } = mount;
  process.kill(pid, "SIGKILL");
  await until(() => mount.pid !== pid, "the mount's recovery");
  expect(await site.cost(() => site.epoch(mount))).toBeLessThan(0.02);
  expect(await keptIn(shared)).toMatchObject([{ users: [`process ${mount.pid}`] }]);
  await runOk(KISEKI, ["umount", mount.path]);
});

test("[KEPT-2] the disk has no plaintext and no name, and only a node can give the keys that open a pool", async () => {
  const secrets = new RegExp(`${MARKER}|sample\\d|pictures|train|passwd`);
  const files = filesBelow(shared).filter((path) => statSync(path).isFile());
  expect(files.filter((path) => secrets.test(path) || secrets.test(readFileSync(path, "latin1")))).toEqual([]);
  const names = readdirSync(pool).filter((name) => statSync(join(pool, name)).isFile());
  expect(names.sort()).toEqual(["kept.json", "lent.lock", "pool.key", "pool.lock", "reserved", "ttl.site", "use.lock"]);
  const offline = ["mount", mountpoint(), "--data-addr", "127.0.0.1:1", "--credentials", site.grant];
  expect((await kiseki([...offline, "-o", `snapshot=v1,cache_shared=${shared},connect_timeout=1`])).status).toBe(3);
});

test("[KEPT-3, STAGE-9] a grant for another snapshot gets no path, and a mount of another snapshot does not use the pool", async () => {
  const other = await site.issue("default@v2");
  expect(await site.tryKeep(shared, "train", "--credentials", other)).toMatchObject({ status: 4, stdout: "" });
  const mount = await site.mount(shared, "snapshot=v2", other);
  expect(await site.cost(() => site.epoch(mount))).toBeGreaterThan(0.9);
  expect((await cacheStats(mount)).datasets).toEqual([]);
  await mount.unmount();
});

test("[KEPT-4, KEPT-7] another user reads root's pool through a link, can change nothing, and has a fault repaired", async () => {
  const directory = sharedPath();
  const [links, home] = ["links", "home"].map((name) => join(dirname(directory), name)) as [string, string];
  for (const path of [links, home]) mkdirSync(path, { mode: 0o700 });
  const own = await site.keep(directory, "train", "--link-into", links);
  copyFileSync(site.grant, join(home, "grant.json"));
  await runOk("cp", ["-a", join(site.original, "train"), home]);
  await runOk("chown", ["-R", String(NOBODY.uid), links, home]);
  chmodSync(links, 0o500);
  expect((await runAs(NOBODY, home, `ls ${directory}`)).stderr).toContain("Permission denied");
  expect(await runOkAs(NOBODY, home, `find ${own} -writable 2> /dev/null || true`)).toBe("");

  const options = `snapshot=v1,cache_shared=${links},cache_dir=$PWD/cache,log_file=$PWD/log`;
  const script = `TMPDIR=$PWD kiseki run --mkdir m --data-addr ${site.relay.addr} --credentials grant.json -o ${options} --stage /train -- diff -r --no-dereference train m/train`;
  const job = () => site.cost(() => runOkAs(NOBODY, home, script));
  expect(await job()).toBeLessThan(0.02);

  // A false report costs a verification, and no fetch.
  await runOkAs(NOBODY, home, `echo 1<> ${own}.report`);
  expect(statSync(`${own}.report`).mtimeMs).toBeGreaterThan(0);
  expect(await site.cost(async () => expect(await site.keep(directory, "train")).toBe(own))).toBeLessThan(0.02);
  expect(statSync(`${own}.report`).mtimeMs).toBe(0);

  allowWarnings("a block fails its checksum");
  await rot(partOf(own, ".pack"), 1_000_000, 8_192);
  expect(await job()).toBeWithin(0.005, 0.5);
  expect(await site.keep(directory, "train")).not.toBe(own);
});

test("[KEPT-4] a mount ignores a pool that another user owns or can change, and a stager refuses such a directory", async () => {
  allowWarnings("a kept pool is not used");
  const directory = sharedPath();
  const own = await site.keep(directory, "train");
  const pack = partOf(own, ".pack");
  const faults: [change: () => void, undo: () => void, reason: string][] = [
    [() => chownSync(own, NOBODY.uid, 0), () => chownSync(own, 0, 0), `belongs to user ${NOBODY.uid}`],
    [() => chmodSync(pack, 0o646), () => chmodSync(pack, 0o644), "others can write to"],
    [() => chmodSync(dirname(directory), 0o777), () => {}, `others can write to ${dirname(directory)}`],
  ];
  for (const [change, undo, reason] of faults) {
    change();
    const mount = await site.mount(directory);
    expect(await site.cost(() => site.epoch(mount))).toBeGreaterThan(0.9);
    expect(mount.log()).toContain(reason);
    expect(mount.log()).not.toContain(basename(own));
    await mount.unmount();
    undo();
  }
  const refusal = `kiseki: cache_shared ${directory}: others can write to ${dirname(directory)}; choose a directory that only you and root can change\n`;
  expect(await site.tryKeep(directory, "train")).toMatchObject({ status: 1, stdout: "", stderr: refusal });
});

test("[KEPT-11] --keep looks up no dataset and follows no link on the machine", async () => {
  const directory = sharedPath();
  const trace = join(tempDirectory("trace-"), "trace");
  const words = [
    "stage",
    "--keep",
    "--snapshot",
    "v1",
    "--cache-shared",
    directory,
    "--data-addr",
    site.node.addr,
    "--credentials",
    site.grant,
  ];
  const traced = (dataset: string) =>
    run("strace", ["-f", "-qq", "-e", "trace=%file", "-o", trace, KISEKI, ...words, `--dataset=${dataset}`]);
  const { status, stderr } = await traced("/train");
  expect([status, stderr.match(/is outside the namespace/g)?.length]).toEqual([0, 2]);
  expect(readFileSync(trace, "utf8")).not.toMatch(/"\/train|\.\.\/etc|absolute|relative/);
  const onHost = join(site.original, "a");
  expect(await traced(onHost)).toMatchObject({ status: 1, stdout: "" });
  expect(readFileSync(trace, "utf8").replace(/.*execve.*/g, "")).not.toContain(site.original);
  expect(await keptIn(directory)).toHaveLength(1);
});

test("--keep refuses bad input with one line, and leaves a directory with other files alone", async () => {
  const full = tempDirectory("full-");
  writeFileSync(join(full, "thesis"), "");
  const access = ["--data-addr", site.node.addr, "--credentials", site.grant];
  const cases: [words: string[], status: number, text: string][] = [
    [["--keep", "kiseki://default@v1/a", ...access], 2, "give --cache-shared DIR"],
    [["--keep", "kiseki://default/a", "--cache-shared", shared, ...access], 2, "--keep needs a snapshot"],
    [["--keep", "kiseki://default@v1/a", "--cache-shared", full, ...access], 1, "has other files; choose a new or empty directory"],
    [["--keep", "kiseki://default@v1/a", "--cache-shared", shared, "--link-into", join(full, "none"), ...access], 2, "create it first"],
    [["--delete-kept", "../a"], 2, "expected 32 hexadecimal digits"],
    [["--delete-kept", "0".repeat(32)], 1, "you have no kept pool"],
  ];
  for (const [words, status, text] of cases) {
    const result = await kiseki(["stage", ...words]);
    expect(result).toMatchObject({ status, stdout: "", stderr: expect.stringContaining(text) });
    expect(result.stderr.split("\n")).toHaveLength(2);
  }
  expect(readdirSync(full)).toEqual(["thesis"]);
});

test("[KEPT-10] the policy can forbid kept pools, and an unmount then wipes the dataset", async () => {
  allowWarnings("the cache policy does not allow cache_shared");
  await runOk(KISEKI, [
    "policy",
    "set",
    "wipe_required=true",
    "--data-dir",
    site.node.dataDir,
    "--tenant",
    "t",
    "--namespace",
    "default",
    "--workload",
    "strict",
  ]);
  const directory = sharedPath();
  expect(await site.tryKeep(directory, "train", "--workload", "strict")).toMatchObject({
    status: 1,
    stderr: expect.stringContaining("does not allow cache_shared"),
  });
  const mount = await site.mount(shared, "workload=strict");
  expect(await site.cost(() => runOk(KISEKI, ["stage", join(mount.path, "train")]))).toBeGreaterThan(1);
  await mount.unmount();
  expect(existsSync(join(mount.cacheDir, "t"))).toBe(false);
  expect(await keptIn(directory)).toEqual([]);
});
