// @needs etcd, etcdctl
/** The addresses that mounts save in cache_dir lead to their own cluster, and never to a restored copy or its original. */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { cpSync, readdirSync, readFileSync } from "node:fs";
import { join } from "node:path";
import { until } from "../support/deadline.ts";
import { freePort } from "../support/free-port.ts";
import { cleanUp, KISEKI, run, runOk, TestMount, TestNode, tempDirectory } from "../support/harness.ts";
import { IS_LONG } from "../support/long.ts";
import { releaseBinary } from "../support/releases.ts";
import { newDirectory, Site } from "./site.ts";

afterAll(cleanUp);

const UNREACHABLE = { status: 3, stdout: "" };
const PRODUCTION = { status: 0, stdout: "after-backup\n" };

let site: Site;
let [a, b, c]: TestNode[] = [];
let credentials: string;
let restored: string;
/** A cache directory in which a mount of node a has saved all three nodes. */
let saved: string;

const mountOfA = (cacheDir: string, binary = KISEKI) => TestMount.mount(a, { cacheDir, binary });
const filesIn = (cacheDir: string): string[] =>
  readdirSync(cacheDir)
    .filter((name) => name.startsWith("site-") && name.endsWith(".json"))
    .map((name) => join(cacheDir, name));
const untilSaved = (cacheDir: string, nodes: TestNode[]): Promise<void> =>
  until(
    () => filesIn(cacheDir).some((file) => nodes.every(({ addr }) => readFileSync(file, "utf8").includes(addr))),
    "the nodes to be saved",
  );

/** Lists the root directory in a new mount. */
function list(address: string, cacheDir: string) {
  const path = tempDirectory("mnt-");
  const options = ["--data-addr", address, "--credentials", credentials, "--cache-dir", cacheDir, "--log-file", `${path}.log`];
  return run(KISEKI, ["run", path, ...options, "--", "ls", path]);
}

function copyOfSaved(): string {
  const cacheDir = tempDirectory("cache-");
  for (const file of filesIn(saved)) cpSync(file, file.replace(saved, cacheDir));
  return cacheDir;
}

beforeAll(async () => {
  site = await Site.create();
  [a, b, c] = [await site.start("a"), await site.start("b"), await site.start("c")];
  [credentials, saved, restored] = [await a.credentials("t"), tempDirectory("cache-"), newDirectory()];
  await using mount = await mountOfA(saved);
  const backup = newDirectory();
  await runOk(KISEKI, ["backup", "--cluster", site.file, "--data-dir", a.dataDir, "--to", backup]);
  await runOk(KISEKI, ["restore", "--from", backup, "--data-dir", restored, "--ca", site.file]);
  await runOk("touch", [join(mount.path, "after-backup")]);
  await untilSaved(saved, [a, b, c]);
  await mount.unmount();
});

test("[DRILL-5] a mistyped address does not lead to production", async () => {
  const typo = `127.0.0.1:${await freePort()}`;
  expect(await list(typo, copyOfSaved())).toMatchObject(UNREACHABLE);
  const command = ["ls", "kiseki://default/", "--data-addr", typo, "--credentials", credentials];
  expect(await run(KISEKI, command, { env: { KISEKI_CACHE_DIR: copyOfSaved() } })).toMatchObject(UNREACHABLE);
});

test("[DRILL-5] a live upgrade finds the cluster while the configured node is down, and so does the next mount", async () => {
  const [cacheDir, earlier] = [tempDirectory("cache-"), IS_LONG ? await releaseBinary() : KISEKI];
  await using mount = await mountOfA(cacheDir, earlier);
  await a.stop();
  await until(() => filesIn(cacheDir).every((file) => !readFileSync(file, "utf8").includes(a.addr)), "node a to be dropped");
  await untilSaved(cacheDir, [b, c]);
  // The second replacement is a rollback.
  for (const binary of [KISEKI, earlier]) await runOk(binary, ["mount", "--replace", mount.path]);
  expect(await run("ls", [mount.path])).toMatchObject(PRODUCTION);
  await runOk(KISEKI, ["umount", mount.path]);
  expect(await list(a.addr, cacheDir)).toMatchObject(PRODUCTION);
});

test("[DRILL-5] a stopped node's address finds the cluster that has listed it", async () => {
  expect(await list(a.addr, copyOfSaved())).toMatchObject(PRODUCTION);
  expect(await list(`${a.addr},127.0.0.1:${await freePort()}`, copyOfSaved())).toMatchObject(PRODUCTION);
});

test("[DRILL-5] an address that a drill has taken over leads neither to production nor from it", async () => {
  const cacheDir = copyOfSaved();
  const drill = await TestNode.start({ dataDir: restored, args: ["--listen", a.addr] });
  await using mount = await mountOfA(cacheDir);
  expect(await run("ls", [mount.path])).toMatchObject({ status: 0, stdout: "" });
  await until(() => filesIn(cacheDir).every((file) => !readFileSync(file, "utf8").includes(b.addr)), "node b to be dropped");
  await mount.unmount();
  await drill.stop();
  expect(await list(a.addr, cacheDir)).toMatchObject(UNREACHABLE);

  // The drill takes the saved address that a mount tries first.
  const [first] = [b, c].sort((one, other) => (one.addr < other.addr ? -1 : 1));
  await first.stop();
  await using _moved = await TestNode.start({ dataDir: restored, args: ["--listen", first.addr] });
  expect(await list(a.addr, copyOfSaved())).toMatchObject(PRODUCTION);
});
