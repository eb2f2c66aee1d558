/** What stays on a compute node's disk after a kill, a shred, or the deletion of a namespace. */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { mkdirSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { readPoolRecord } from "#client/cache/pool/pool-record.ts";
import { until } from "../support/deadline.ts";
import { cleanUp, KISEKI, runOk, TestMount, TestNode, tempDirectory } from "../support/harness.ts";
import { isRunning } from "../support/is-running.ts";
import { cacheStats, filesBelow, logLines, untilIdle } from "../support/mount/l2.ts";
import { poolOf, poolsIn, stage } from "../support/mount/staging.ts";
import { smallDisk } from "../support/node/disk.ts";

const DATASET = "/MARK-dataset";
/** The bytes of one file's owner and group also spell a marker. */
const CREATE = `
import os, sys
os.chdir(sys.argv[1])
os.makedirs(".${DATASET}/MARK-directory")
os.mkdir("read")
def fill(path, marker, size):
    open(path, "wb").write(b"".join(b"MARK-%s %d " % (marker, i) for i in range(size // 10))[:size])
fill("read/small", b"smallchunk", 50000)
fill("read/large", b"chunk", 1000000)
os.chdir(".${DATASET}/MARK-directory")
fill("MARK-name", b"inline", 4096)
fill("picture", b"packed", 110000)
fill("volume", b"image", 1000000)
os.symlink("MARK-target", "link")
os.setxattr("picture", "user.MARK-xattrname", b"MARK-xattrvalue")
os.chown("picture", int.from_bytes(b"MARK", "little"), int.from_bytes(b"-own", "little"))`;
/** Extended attributes are in no pool as plaintext: a manifest keeps them as the node does. */
const IN_PLAIN_POOL = ["chunk", "dataset", "directory", "image", "inline", "name", "own", "packed", "smallchunk", "target"];
const MARKERS = [...IN_PLAIN_POOL, "xattrname", "xattrvalue"];
const OFF = ["--cache-encryption", "off"];
const FORMS = [
  { form: "by default", args: [], found: [] },
  { form: "with cache_encryption=off", args: OFF, found: IN_PLAIN_POOL },
];

let node: TestNode;
let settings: string[];

beforeAll(async () => {
  node = await TestNode.start();
  settings = ["--data-addr", node.addr, "--credentials", await node.credentials("t")];
  await runOk(KISEKI, ["policy", "set", "key_health_interval_ms=1s", "--data-dir", node.dataDir]);
});
afterAll(cleanUp);

const namespace = (...args: string[]): Promise<string> => runOk(KISEKI, ["namespace", ...args, ...settings]);
const readAll = (path: string): Promise<string> => runOk("sh", ["-ec", 'tar --xattrs --xattrs-include="*" -cC "$0" . | cat', path]);

function markersIn(files: readonly string[]): string[] {
  const contents = files.map((file) => readFileSync(file));
  return MARKERS.filter((marker) => contents.some((content) => content.includes(`MARK-${marker}`)));
}

/** Writes the markers into a namespace of the mount, stages some, and reads all. */
async function cacheMarkers(mount: TestMount, pool: string, root = ""): Promise<void> {
  await runOk("python3", ["-c", CREATE, mount.path + root]);
  await runOk("sync", [mount.path + root]);
  // Otherwise the reads would hit in memory.
  await runOk(KISEKI, ["cache", "wipe", mount.path]);
  await stage(pool, root + DATASET);
  expect(await readAll(mount.path + root)).toContain("MARK-xattrvalue");
  await untilIdle(mount);
}

test.each(FORMS)("the markers on the raw disk of a killed mount and staging daemon, $form", async ({ args, found }) => {
  const [disk, name] = [await smallDisk("96M"), `raw${args.length}`];
  const [cacheDir, env] = [join(disk, "cache"), { TMPDIR: disk, SQLITE_TMPDIR: disk }];
  await namespace("create", name);
  const mount = await TestMount.mount(node, { namespace: name, cacheDir, args, env });
  const [pool = ""] = poolsIn(cacheDir);
  await cacheMarkers(mount, pool);
  await stage(pool, DATASET);
  const daemon = ["--daemon", "--namespace", name, "--cache-dir", cacheDir, "--log-file", join(tempDirectory("log-"), "log")];
  const id = (await runOk(KISEKI, ["stage", DATASET, ...daemon, ...args, ...settings], { env })).trim();
  const pid = readPoolRecord(join(cacheDir, "t", id, "pool.lock"))?.pid ?? Number.NaN;
  process.kill(pid, "SIGKILL");
  await until(() => !isRunning(pid), "the daemon's exit");
  await mount.kill();
  await runOk("sync", ["-f", disk]);
  const image = join(disk, "../image");
  expect(readFileSync(image).includes("SQLite format 3")).toBe(true);
  expect(markersIn([image])).toEqual(found);
});

test.each(FORMS)("[CACHE-9] a permanently deleted namespace leaves the cache, and other datasets stay, $form", async ({ args, found }) => {
  const [study, unread, other] = [`study${args.length}`, `unread${args.length}`, `other${args.length}`];
  for (const name of [study, unread, other]) await namespace("create", name);
  await using mount = await TestMount.mount(node, { namespace: "all", args });
  const pool = poolOf(mount);
  const wipes = (count: number) => until(() => logLines(mount, "a deleted namespace is wiped").length >= count, "the wipe");
  const datasets = async (): Promise<string[]> => (await cacheStats(mount)).datasets.map(({ path }) => path);
  await cacheMarkers(mount, pool, `/${study}`);
  mkdirSync(join(mount.path, other, "set"));
  writeFileSync(join(mount.path, other, "set/file"), "stays");
  await stage(pool, `/${other}/set`);

  // Neither a namespace that can be restored nor one without cached data costs the disk cache anything.
  await namespace("delete", study, "--force");
  await namespace("delete", unread, "--force", "--keep", "0");
  await wipes(1);
  expect(await datasets()).toEqual([`/${study}${DATASET}`, `/${other}/set`]);
  expect(markersIn(filesBelow(pool))).toEqual(found);
  expect(filesBelow(join(pool, "chunks"))).not.toEqual([]);

  // The name is usually back before the mount's next check.
  await namespace("undelete", study);
  await namespace("delete", study, "--force", "--keep", "0");
  await namespace("create", study);
  await wipes(2);
  expect(await datasets()).toEqual([`/${other}/set`]);
  expect(markersIn(filesBelow(pool))).toEqual([]);
  expect([...filesBelow(join(pool, "chunks")), ...filesBelow(join(pool, "files"))]).toEqual([]);
  expect(readFileSync(join(mount.path, other, "set/file"), "utf8")).toBe("stays");

  await namespace("delete", other, "--force", "--keep", "0");
  await wipes(3);
  expect(filesBelow(join(pool, "staging"))).toEqual([]);
  await mount.unmount();
});

test("after a shred, a running mount and a refused one wipe the pools of killed jobs", async () => {
  const tenant = "doomed";
  const [shared, alone] = [tempDirectory("cache-"), tempDirectory("cache-")];
  await using running = await TestMount.mount(node, { tenant, cacheDir: shared });
  const live = poolsIn(shared, tenant);
  await runOk("python3", ["-c", CREATE, running.path]);
  for (const cacheDir of [shared, alone]) {
    const job = await TestMount.mount(node, { tenant, cacheDir, args: OFF });
    await stage(poolsIn(cacheDir, tenant).find((pool) => !live.includes(pool)) ?? "", DATASET);
    await job.kill();
    expect(markersIn(filesBelow(cacheDir))).toContain("name");
  }
  await runOk(KISEKI, ["tenant", "shred", tenant, "--ca", join(node.dataDir, "pki"), "--data-addr", node.addr, "--yes"]);
  await until(() => poolsIn(shared, tenant).length === 1, "the scrub by the running mount");
  await expect(TestMount.mount(node, { tenant, cacheDir: alone })).rejects.toThrow("shredded");
  await until(() => poolsIn(alone, tenant).length === 0, "the scrub that the refused mount has started");
  await running.kill();
});
