/** `kiseki snapshot` on one node, and snapshots through the node's maintenance. The tests build on each other. */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { readdirSync } from "node:fs";
import { join } from "node:path";
import { kiseki, mountArguments } from "../support/cli.ts";
import { until } from "../support/deadline.ts";
import { allowWarnings, cleanUp, KISEKI, run, runOk, TestMount, TestNode, tempDirectory } from "../support/harness.ts";
import { sh, snapshot, snapshotTree, treeOf } from "./support.ts";

afterAll(cleanUp);

const LARGE_BYTES = 5_000_000;
let node: TestNode;
let mount: TestMount;
let connection: string[];
/** The tree of snapshot v1. */
let first: string;

beforeAll(async () => {
  node = await TestNode.start({ args: ["--gc-grace", "1s"] });
  connection = await mountArguments(node);
  await runOk(KISEKI, ["policy", "set", "key_health_interval_ms=1000", "--data-dir", node.dataDir]);
  mount = await TestMount.mount(node);
});

const names = async (): Promise<string[]> => (await snapshot("list", mount, "--json")).match(/(?<="name":")[^"]+/g) ?? [];
const usedBytes = async (): Promise<number> => JSON.parse(await runOk(KISEKI, ["quota", ...connection, "--json"])).bytes.used;

test("[SNAP-1, SNAP-2] a snapshot has another mount's write-behind, and keeps it through changes and a crash of the node", async () => {
  await using other = await TestMount.mount(node);
  await sh(
    other,
    `mkdir -p a/b; head -c ${LARGE_BYTES} /dev/urandom > a/large; seq 50 > log; ln -s a link; for i in $(seq 40); do echo $i > a/b/$i; done`,
  );
  expect(await snapshot("create", mount, "v1")).toBe("kiseki: created snapshot v1\n");
  first = await treeOf(other);
  await sh(
    other,
    "seq 9 | dd of=log oflag=append conv=notrunc,fsync status=none; chmod 600 log; mv a/b c; rm -r a c/1* link; mkdir a; sync .",
  );
  await other.unmount();
  await node.restart("SIGKILL");
  expect(await snapshotTree(node, "v1")).toBe(first);
  expect(await snapshot("list", mount)).toMatch(/^NAME +CREATED +INODES +CREATOR\nv1 +\d{4}-\S+Z +46 +administrator\n$/);
});

test("[SNAP-3] a snapshot's data counts as used, and survives gc, a rewrite and a backup", async () => {
  const rewritten = await runOk(KISEKI, ["tenant", "rotate", "t", ...connection, "--rewrite"]);
  expect(rewritten).toContain("only name hashes and 1 snapshot still use earlier keys");
  await runOk(KISEKI, ["gc", ...connection]);
  expect(await usedBytes()).toBeGreaterThan(LARGE_BYTES);
  const limit = (bytes: string) =>
    runOk(KISEKI, ["tenant", "limit", "t", "--bytes", bytes, "--data-addr", node.addr, "--ca", join(node.dataDir, "pki")]);
  await limit("1M");
  expect(await kiseki(["snapshot", "create", mount.path, "x"])).toMatchObject({
    status: 1,
    stderr: expect.stringContaining("exceeds its quota"),
  });
  await limit("1G");

  const [backup, dataDir] = [tempDirectory("backup-"), join(tempDirectory(), "restored")];
  await runOk(KISEKI, ["backup", "--data-dir", node.dataDir, "--to", backup]);
  expect(await runOk(KISEKI, ["restore", "--from", backup, "--list"])).toEndWith(", data format 6\n");
  await runOk(KISEKI, ["restore", "--from", backup, "--data-dir", dataDir, "--ca", node.dataDir]);
  await using restored = await TestNode.start({ dataDir });
  const site = { addr: restored.addr, credentials: () => node.credentials("t") };
  await using old = await TestMount.mount(site, { args: ["-o", "snapshot=v1"] });
  expect(await treeOf(old)).toBe(first);
  expect(await runOk(KISEKI, ["fsck", old.path, "--data"])).toContain("46 files and directories, 4.8 MiB of content: all is well");
  expect(await kiseki(["fsck", old.path, "--repair"])).toMatchObject({ status: 2, stderr: expect.stringContaining("cannot be repaired") });
  expect(await kiseki(["snapshot", "create", old.path, "x"])).toMatchObject({
    status: 1,
    stderr: expect.stringContaining("live namespace"),
  });
});

test("[SNAP-11] --keep deletes the oldest snapshots of its series, and bad input gets one line", async () => {
  // The mount has a snapshot open, too.
  await sh(mount, "ls .kiseki/snapshots/v1/a");
  await snapshot("create", mount, "daily-b");
  expect(await snapshot("create", mount, "--prefix", "daily-")).toMatch(/^kiseki: created snapshot daily-\d{4}-\d\d-\d\dT\d{6}Z\n$/);
  const created = JSON.parse(await snapshot("create", mount, "daily-a", "--prefix", "daily-", "--keep", "2", "--json"));
  expect(created).toMatchObject({ name: "daily-a", deleted: ["daily-b"] });
  expect(JSON.parse(await snapshot("create", mount, "--keep", "1", "--json"))).toMatchObject({ deleted: [], kept: [] });
  for (const [args, status, text] of [
    [["create", mount.path, "v1"], 1, "snapshot v1 exists"],
    [["create", mount.path, "a/b"], 2, "not a snapshot name"],
    [["create", mount.path, "x", "--keep", "0"], 2, "--keep 0: expected a number"],
    [["create", mount.path, "x", "--prefix", "y"], 2, "does not begin with --prefix"],
    [["delete", mount.path, "none"], 1, "no such snapshot"],
    [["list", node.dataDir], 1, "not in a kiseki mount"],
  ] as const) {
    const result = await kiseki(["snapshot", ...args]);
    expect(result.stderr.trimEnd()).not.toContain("\n");
    expect(result).toMatchObject({ status, stdout: "", stderr: expect.stringContaining(text) });
  }
  expect(await names()).toEqual(["v1", expect.stringMatching(/^daily-\d/), "daily-a", expect.stringMatching(/^\d/)]);
});

test("[SNAP-3] snapshots follow their namespace through rename, delete and undelete", async () => {
  // Only its snapshots keep the namespace from being deleted for good.
  await sh(mount, "find . -mindepth 1 -delete");
  await mount.unmount();
  for (const args of [
    ["rename", "default", "data"],
    ["delete", "data", "--force"],
    ["undelete", "data"],
  ])
    await runOk(KISEKI, ["namespace", ...args, ...connection]);
  expect(await snapshotTree(node, "v1", "data")).toBe(first);
  mount = await TestMount.mount(node, { namespace: "all" });
  expect(await kiseki(["snapshot", "list", mount.path])).toMatchObject({
    status: 2,
    stderr: expect.stringContaining("several namespaces"),
  });
  expect(await runOk(KISEKI, ["snapshot", "list", join(mount.path, "data")])).toContain("\nv1 ");
  await mount.unmount();
  expect(await node.stopAndVerify()).toMatchObject({ status: 0, stdout: expect.stringContaining(" 0 damages") });
});

test("[SNAP-4, SNAP-12] a mounted snapshot is deleted only with --force, which frees its space and gives its mount errors", async () => {
  allowWarnings("gone from the storage node");
  // After a restart, a node keeps recent uploads for ten minutes.
  await using fresh = await TestNode.start({ args: ["--gc-grace", "1s"] });
  await using live = await TestMount.mount(fresh);
  const operator = ["--data-addr", fresh.addr, "--ca", join(fresh.dataDir, "pki")];
  await runOk(KISEKI, ["tenant", "limit", "t", "--namespace", "default", "--bytes", "1G", ...operator]);
  const charged = async (): Promise<number> => JSON.parse(await runOk(KISEKI, ["quota", live.path, "--json"])).perNamespace[0].bytes.used;
  await sh(live, `head -c ${LARGE_BYTES} /dev/urandom > large`);
  await snapshot("create", live, "v1");
  await sh(live, "head -c 1M /dev/urandom > later; sync later; rm large later; sync .");
  await until(async () => (await charged()) < LARGE_BYTES + 2 ** 20, "the file outside the snapshot to leave the namespace's quota");
  expect(await charged()).toBeGreaterThan(LARGE_BYTES);
  await using old = await TestMount.mount(fresh, { args: ["-o", "snapshot=v1"] });
  const chunks = (): number =>
    readdirSync(join(fresh.dataDir, "tenants/t/chunks"), { recursive: true, withFileTypes: true }).filter((entry) => entry.isFile()).length;
  expect(chunks()).toBeGreaterThan(0);
  expect(await kiseki(["snapshot", "delete", live.path, "v1"])).toMatchObject({
    status: 1,
    stderr: expect.stringMatching(/v1 is mounted.*--force/),
  });
  expect(await snapshot("delete", live, "v1", "--force")).toBe("kiseki: deleted snapshot v1\n");
  expect(await run("cat", [join(old.path, "large")])).toMatchObject({ status: 1, stdout: "" });
  await until(() => chunks() === 0, "the chunks to be collected");
  expect(await charged()).toBeLessThan(100_000);
});

test("[SNAP-6] kiseki quota shows the bytes that deleting all snapshots frees, also to a snapshot's grant", async () => {
  await using fresh = await TestNode.start({ args: ["--gc-grace", "1s"] });
  const own = ["--data-addr", fresh.addr, "--credentials", await fresh.credentials("t")];
  const ca = ["--ca", join(fresh.dataDir, "pki")];
  await runOk(KISEKI, ["namespace", "create", "other", ...own]);
  await runOk(KISEKI, ["tenant", "limit", "t", "--namespace", "default", "--bytes", "1G", "--data-addr", fresh.addr, ...ca]);
  await using live = await TestMount.mount(fresh, { namespace: "default,other" });
  const path = join(live.path, "default");
  const quota = async (at = path) => JSON.parse(await runOk(KISEKI, ["quota", at, "--json"]));
  const write = (name: string, mib: number): string => `head -c ${mib}M /dev/urandom > ${name}`;
  await sh(live, `cd default; ${write("stays", 4)}; ${write("gone", 2)}; ${write("shared", 1)}; cp shared ../other; sync . ../other`);
  for (const name of ["v1", "v2"]) await runOk(KISEKI, ["snapshot", "create", path, name]);
  expect((await quota()).snapshots).toEqual({ bytes: 0 });
  await sh(live, "cd default; cp stays copy; rm stays gone shared; sync .");
  expect((await runOk(KISEKI, ["quota", path])).match(/(?<=bytes .*\n {2}in snapshots +)\S+ MiB/g)).toEqual(["2.0 MiB", "3.0 MiB"]);

  const file = join(tempDirectory(), "grant.json");
  await runOk(KISEKI, ["tenant", "grant", "t", ...own, ...ca, "--namespace", "default@v1", "--expires", "1h", "--out", file]);
  const before = await quota();
  await using granted = await TestMount.mount({ addr: fresh.addr, credentials: async () => file });
  expect((await quota(granted.path)).perNamespace).toEqual(before.perNamespace);

  // The grant is still valid, and does not protect the snapshot.
  await granted.unmount();
  for (const name of ["v1", "v2"]) await runOk(KISEKI, ["snapshot", "delete", path, name]);
  const [{ bytes, snapshots }] = before.perNamespace;
  await until(async () => (await quota()).bytes.used === before.bytes.used - before.snapshots.bytes, "the space to be freed");
  expect((await quota()).perNamespace).toMatchObject([{ bytes: { used: bytes.used - snapshots.bytes }, snapshots: { bytes: 0 } }]);
});
