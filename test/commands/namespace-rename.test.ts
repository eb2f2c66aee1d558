/** kiseki namespace rename: everything uses the new name, mounts keep running, and a node cannot forge the mapping of names. */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { kiseki, mountArguments, mountpoint } from "../support/cli.ts";
import { until } from "../support/deadline.ts";
import { cleanUp, KISEKI, run, runOk, TestMount, TestNode, tempDirectory } from "../support/harness.ts";

let node: TestNode;
beforeAll(async () => {
  node = await TestNode.start();
  // Mounts learn of renames at this interval.
  await runOk(KISEKI, ["policy", "set", "key_health_interval_ms=500", "--data-dir", node.dataDir]);
});
afterAll(cleanUp);

const namespace = async (...args: string[]) => await kiseki(["namespace", ...args, ...(await mountArguments(node))]);
const ok = async (...args: string[]): Promise<string> => {
  const { status, stdout, stderr } = await namespace(...args);
  expect({ status, stderr }).toEqual({ status: 0, stderr: "" });
  return stdout;
};
const text = (mount: TestMount, path: string): Promise<string> => runOk("cat", [join(mount.path, path)]);

test("[SPACE-8] a running mount continues; status, clients, policy, delete and new mounts use the new name, and the old one is free", async () => {
  await ok("create", "photos");
  await runOk(KISEKI, ["policy", "set", "mode=bypass", "--data-dir", node.dataDir, "--tenant", "t", "--namespace", "photos"]);
  await using mount = await TestMount.mount(node, { namespace: "photos" });
  await using all = await TestMount.mount(node, { namespace: "all" });
  const writer = runOk("bash", ["-ec", "for i in $(seq 40); do echo $i >> log; sleep 0.05; done; cat log"], { cwd: mount.path });
  expect(await ok("rename", "photos", "pictures")).toStartWith(
    "kiseki: namespace photos was renamed to pictures; running mounts are not affected.",
  );
  expect(await ok("list")).toBe("default\npictures\n");
  expect((await writer).trim().split("\n")).toHaveLength(40);

  const refused = await kiseki(["mount", mountpoint(), ...(await mountArguments(node)), "--namespace", "photos"]);
  expect(refused).toMatchObject({
    status: 1,
    stderr: expect.stringContaining("no namespace photos: it was renamed, and is called pictures now"),
  });
  await using renamed = await TestMount.mount(node, { namespace: "pictures" });
  expect((await text(renamed, "log")).trim().split("\n")).toHaveLength(40);
  const effective = await runOk(KISEKI, ["policy", "get", "--data-dir", node.dataDir]);
  expect(effective).toContain("t/pictures\tmode=bypass");
  const clients = await runOk(KISEKI, ["clients", ...(await mountArguments(node)), "--json"]);
  expect(clients).toContain("pictures");
  expect(clients).not.toContain("photos");
  await until(async () => (await run(KISEKI, ["status", mount.path])).stdout.includes("namespace pictures"));
  await until(async () => (await runOk("ls", [all.path])) === "default\npictures\n");

  // A new namespace takes the old name. It is empty and has its own keys.
  await ok("create", "photos");
  await using other = await TestMount.mount(node, { namespace: "photos" });
  expect(await runOk("ls", ["-A", other.path])).toBe("");
  await runOk("bash", ["-c", "echo other > log"], { cwd: other.path });
  expect(await text(all, "photos/log")).toBe("other\n");
  // fsck checks the mounted namespace, not the one that now has its old name.
  expect(await runOk(KISEKI, ["fsck", mount.path])).toContain(": 2 files and directories: all is well");
  expect(await runOk(KISEKI, ["info", join(mount.path, "log")])).toContain("in namespace pictures");
  // The same holds after a live upgrade of a mount that was started under the old name, and after a restart of the node.
  await runOk(KISEKI, ["mount", "--replace", mount.path]);
  // It uses the policy of its own namespace, not of the one that now has its old name.
  expect(JSON.parse(await runOk(KISEKI, ["cache", "stats", mount.path, "--json"]))).toMatchObject({ mode: "bypass" });
  await node.restart();
  expect((await text(mount, "log")).trim().split("\n")).toHaveLength(40);
  expect(await ok("list")).toBe("default\nphotos\npictures\n");

  await ok("delete", "pictures", "--force");
  expect(await ok("list", "--deleted")).toStartWith("pictures\tuntil ");
  await ok("undelete", "pictures");
  await using back = await TestMount.mount(node, { namespace: "pictures" });
  expect((await text(back, "log")).trim().split("\n")).toHaveLength(40);
  // A backup includes the names.
  const [backup, restored] = [tempDirectory("backup-"), join(tempDirectory(), "data")];
  await runOk(KISEKI, ["backup", "--data-dir", node.dataDir, "--to", backup]);
  await runOk(KISEKI, ["restore", "--from", backup, "--data-dir", restored, "--ca", node.dataDir]);
  await using second = await TestNode.start({ dataDir: restored });
  const credentials = ["--data-addr", second.addr, "--credentials", await node.credentials("t")];
  expect((await kiseki(["namespace", "list", ...credentials])).stdout).toBe("default\nphotos\npictures\n");
  // The session of a killed mount of all namespaces would count as a user of each later one.
  await all.unmount();
  for (const one of [mount, renamed, other, back]) await one.kill();
});

test("[SPACE-8] taken and unknown names are refused; concurrent renames each apply once", async () => {
  for (const name of ["a", "b"]) await ok("create", name);
  expect(await namespace("rename", "a", "b")).toMatchObject({ status: 1, stderr: "kiseki: namespace b exists\n" });
  expect(await namespace("rename", "nosuch", "c")).toMatchObject({ status: 1, stderr: expect.stringContaining("no namespace nosuch") });
  expect(await namespace("rename", "a", "all")).toMatchObject({ status: 2 });
  expect(await namespace("rename", "a", "A/b")).toMatchObject({ status: 2 });
  const toOne = await Promise.all([namespace("rename", "a", "c"), namespace("rename", "b", "c")]);
  expect(toOne.map(({ status }) => status).sort()).toEqual([0, 1]);
  const names = (await ok("list")).trim().split("\n");
  const rest = names.includes("a") ? "a" : "b";
  const ofOne = await Promise.all([namespace("rename", rest, "d"), namespace("rename", rest, "e")]);
  expect(ofOne.map(({ status }) => status).sort()).toEqual([0, 1]);
  expect((await ok("list")).trim().split("\n")).toHaveLength(names.length);
});

test("[SPACE-8] renamed namespaces that are gone block no rename, while others can still be restored under their names", async () => {
  const createAs = async (original: string, name: string) => {
    await ok("create", original);
    await ok("rename", original, name);
  };
  await createAs("draft-1", "volume");
  const files = tempDirectory("files-");
  writeFileSync(join(files, "notes"), "kept");
  await runOk(KISEKI, ["sync", files, "kiseki://volume/", ...(await mountArguments(node))]);
  await ok("delete", "volume", "--force");
  // These are empty, and so deleted permanently.
  for (const [original, name] of Object.entries({ "draft-2": "volume", "draft-3": "other", "draft-4": "last" })) {
    await createAs(original, name);
    await ok("delete", name);
  }
  await ok("undelete", "volume");
  expect(await runOk(KISEKI, ["cat", "kiseki://volume/notes", ...(await mountArguments(node))])).toBe("kept");
});

test("[SPACE-8] a node that swaps two names is detected, and no client sees the wrong namespace", async () => {
  const file = join(node.dataDir, "tenants/t/renamed.json");
  await node.stop();
  const before = readFileSync(file, "utf8");
  const { version, names, mac } = JSON.parse(before) as { version: number; names: { ns: string; name: string }[]; mac: string };
  const [one, other] = names;
  if (one === undefined || other === undefined) throw new Error("too few names");
  const exchanged = [{ ns: one.ns, name: other.name }, { ns: other.ns, name: one.name }, ...names.slice(2)];
  writeFileSync(file, JSON.stringify({ version, names: exchanged, mac }));
  await node.restart();
  const refused = await kiseki(["mount", mountpoint(), ...(await mountArguments(node)), "--namespace", one.name]);
  expect(refused.status).toBe(1);
  expect(refused.stderr).toContain("the names of renamed namespaces were altered on the storage node");
  expect((await namespace("list")).status).toBe(1);
  await node.stop();
  writeFileSync(file, before);
  await node.restart();
  await ok("list");
});
