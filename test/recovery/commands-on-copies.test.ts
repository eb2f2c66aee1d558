// @needs ip, unshare
/** Commands that name a copy of a data directory, beside the live node, whose address is in the environment. */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { chownSync, cpSync, lstatSync, readFileSync, statSync, symlinkSync } from "node:fs";
import { join } from "node:path";
import type { Command } from "commander";
import { commandTable } from "#cli/commands.ts";
import { until } from "../support/deadline.ts";
import { cleanUp, KISEKI, run, runOk, TestMount, TestNode, tempDirectory } from "../support/harness.ts";
import { IS_LONG } from "../support/long.ts";
import { releaseBinary } from "../support/releases.ts";
import { SCRIPTED_KEYS, ScriptedS3 } from "../support/stores/scripted-s3.ts";
import { newDirectory, refused } from "./site.ts";

afterAll(cleanUp);

/** The arguments of each command that changes something, in an order in which they succeed on a running node. */
const CHANGES: Record<string, string> = {
  "namespace create": "new",
  "namespace rename": "spare renamed",
  "namespace delete": "renamed --force",
  "namespace undelete": "renamed",
  "snapshot create": "v2 --namespace default",
  "snapshot hold": "v1 --namespace default",
  "snapshot release": "v1 --namespace default",
  "snapshot restore": "kiseki://default/ v1",
  "snapshot delete": "v1 --namespace default",
  "policy set": "trash_days=3",
  "policy unset": "trash_days",
  fsck: "kiseki://default/ --repair",
  gc: "--force",
  migrate: "",
  backup: "--to backup",
  "certificate page": "localhost --out page.pem",
  "certificate operator": "alice --out alice.pem",
  "certificate revoke": "7a41",
  "tenant create": "u --out u.json",
  "tenant renew": "t --credentials t.json",
  "tenant issuer": "t --credentials t.json --out issuer.json",
  "tenant limit": "t --inodes 77",
  "tenant rotate": "t",
  "tenant grant": "t --namespace default --expires 1h --out grant.json",
  "tenant replace-key": "t --out next.json",
  "tenant revoke": "t --all",
  "tenant shred": "t --yes",
  "certificate replace-ca": "",
};
/** These commands reach the live node only through a shared store. */
const OF_STORE = { "tenant place": "u --chunks s3://bucket/own", "move-chunks": "--to s3://bucket/moved --switch" };
/** These commands only read the directory, or turn it into a new node. */
const OTHERS = /^(serve|restore|status|clients|quota|csi setup|cluster .*|.* (list|grants|get|show-effective|diff))$/;

function* commandsWith(flag: string, parent: Command = commandTable(), path = ""): Generator<string> {
  for (const command of parent.commands) {
    if (command.options.some(({ long }) => long === flag)) yield path + command.name();
    yield* commandsWith(flag, command, `${path}${command.name()} `);
  }
}

const words = (text: string): string[] => text.trim().split(/ +/);
let live: TestNode;
let credentials: string;

async function copyOf(node: TestNode, flags = "-a"): Promise<string> {
  const copy = newDirectory();
  node.freeze();
  await until(() => node.isFrozen(), "the node to freeze");
  await runOk("cp", [flags, node.dataDir, copy]).finally(() => node.resume());
  return copy;
}

/** Every session and every local command leaves a line in the audit log. */
function stateOf({ dataDir }: TestNode): Promise<string> {
  return runOk("sh", ["-c", "cat audit.log policy.json limits.json; find pki -type f | sort | xargs cksum"], { cwd: dataDir });
}

const at = (node: TestNode, file: string, line: string) => run(KISEKI, [...words(line), "--data-addr", node.addr, "--credentials", file]);

beforeAll(async () => {
  live = await TestNode.start();
  credentials = await live.credentials("t");
  const syncs = ["default", "spare"].map((ns) => `sync ${import.meta.path} kiseki://${ns}/`);
  for (const line of ["namespace create spare", ...syncs, "snapshot create v1 --namespace default"])
    expect(await at(live, credentials, line)).toMatchObject({ status: 0 });
});

test("every command with --data-dir is covered", () => {
  const changing = [...commandsWith("--data-dir")].filter((name) => !OTHERS.test(name));
  expect(changing.sort()).toEqual(Object.keys({ ...CHANGES, ...OF_STORE }).sort());
});

test.each([
  ["--data-dir", "stopped"],
  ["--data-dir", "running"],
  ["--ca", "stopped"],
  ["--ca", "running"],
])("[DRILL-1] no command with %s of a %s copy reaches the live node", async (flag, state) => {
  const [dataDir, cwd] = [await copyOf(live), tempDirectory("drill-")];
  await using _drill = state === "running" ? await TestNode.start({ dataDir }) : null;
  cpSync(join(live.dataDir, "listen"), join(dataDir, "listen"));
  cpSync(credentials, join(cwd, "t.json"));
  const env = { KISEKI_DATA_ADDR: live.addr, KISEKI_CREDENTIALS: join(cwd, "t.json") };
  const before = await stateOf(live);
  const names = new Set(commandsWith(flag));
  for (const [name, rest] of Object.entries(CHANGES).filter(([one]) => names.has(one))) {
    const place = flag === "--ca" ? join(dataDir, "pki") : dataDir;
    const { status, stderr } = await run(KISEKI, [...words(`${name} ${rest}`), flag, place], { cwd, env });
    const whileRunning = flag === "--ca" && name !== "certificate replace-ca" ? "belongs to another site" : "stop it first";
    if (status !== 0) expect(stderr, name).toContain(state === "running" ? whileRunning : `${dataDir}: its storage node is not running`);
    expect(await stateOf(live), name).toBe(before);
  }
});

test("[DRILL-1] a typed address wins, and a bare copy of pki uses the variable", async () => {
  const [copy, pki] = [await copyOf(live), newDirectory()];
  await runOk("cp", ["-a", join(copy, "pki"), pki]);
  await runOk(KISEKI, ["tenant", "limit", "t", "--inodes", "900", "--ca", pki], { env: { KISEKI_DATA_ADDR: live.addr } });
  await at(live, credentials, `namespace create typed --data-dir ${copy}`);
  expect((await at(live, credentials, "tenant limit t")).stdout).toContain("of 900");
  expect((await at(live, credentials, "namespace list")).stdout).toContain("typed");
});

test("[DRILL-1] fsck does not repair the mount of another node", async () => {
  await using drill = await TestNode.start({ dataDir: await copyOf(live) });
  await using mount = await TestMount.mount(live);
  const repair = ({ dataDir }: TestNode) => run(KISEKI, ["fsck", mount.path, "--repair", "--data-dir", dataDir]);
  expect([await repair(drill), await repair(live)]).toMatchObject([{ ...refused("not a mount of the node"), status: 2 }, { status: 0 }]);
});

test("[DRILL-1] a copy changes nothing in the live node's store", async () => {
  using s3 = new ScriptedS3();
  await using node = await TestNode.start({ args: s3.args, env: SCRIPTED_KEYS });
  const copy = await copyOf(node);
  for (const [name, rest] of Object.entries(OF_STORE)) {
    const line = `${name} ${rest} --data-dir ${copy} --s3-endpoint ${s3.endpoint}`;
    const stderr = expect.stringMatching(/restored or copied|newer or other metadata/);
    expect(await run(KISEKI, words(line), { env: SCRIPTED_KEYS })).toMatchObject({ status: 1, stderr });
  }
  expect([...s3.bucket.objects.keys()].filter((key) => /_placement\/u|^own\//.test(key))).toEqual([]);
});

const BINARIES = IS_LONG ? [KISEKI, await releaseBinary()] : [KISEKI];

test.each(BINARIES)("[DRILL-1] a copy of hard links, or one at the same address in a container, is refused: %#", async (binary) => {
  await using node = await TestNode.start({ binary });
  const file = await node.credentials("t");
  const host = { name: "container", ip: "127.0.0.1", via: ["unshare", "--net", "sh", "-c", 'ip link set lo up && exec "$@"', "sh"] };
  await using drill = await TestNode.start({ binary, host, dataDir: await copyOf(node), args: ["--listen", node.addr] });
  const shred = (dataDir: string) => run(KISEKI, ["tenant", "shred", "t", "--yes", "--data-dir", dataDir]);
  expect(await shred(drill.dataDir)).toMatchObject({ ...refused("another network namespace"), status: 3 });
  expect(await shred(await copyOf(node, "-al"))).toMatchObject(refused("is linked with another directory"));
  expect(await at(node, file, "namespace list")).toMatchObject({ status: 0 });
});

test.each(BINARIES)("[DRILL-2] replace-key on an older copy leaves the live node's file as it is: %#", async (binary) => {
  await using node = await TestNode.start({ binary });
  const [old, next] = [await node.credentials("t"), join(tempDirectory(), "next.json")];
  await at(node, old, "ls kiseki://default/");
  await using drill = await TestNode.start({ binary, dataDir: await copyOf(node) });
  await using revoking = await TestNode.start({ binary, dataDir: await copyOf(node) });
  // The drill has no record of this certificate.
  const unrecorded = `${old}.renewed`;
  cpSync(old, unrecorded);
  await runOk(KISEKI, words(`tenant renew t --data-dir ${node.dataDir} --credentials ${unrecorded}`));
  const replace = ({ dataDir }: TestNode) =>
    run(KISEKI, words(`tenant replace-key t --data-dir ${dataDir} --credentials ${old} --out ${next}`));
  await replace(node);
  const content = readFileSync(next, "utf8");
  expect(await replace(drill)).toMatchObject({ status: 0, stderr: "" });
  for (const one of [node, drill]) expect(await at(one, next, "ls kiseki://default/")).toMatchObject({ status: 0 });
  for (const file of [old, unrecorded]) expect(await at(drill, file, "namespace list")).toMatchObject({ status: 4 });
  await runOk(KISEKI, words(`tenant revoke t --all --data-dir ${revoking.dataDir}`));
  expect(await replace(revoking)).toMatchObject({ status: 0, stderr: expect.stringContaining("renew on the copy") });
  expect(readFileSync(next, "utf8")).toBe(content);
});

test("[CRED-1] a rewritten credentials file keeps its owner and its symbolic link", async () => {
  const [file, link] = [await live.credentials("owned"), join(tempDirectory(), "link.json")];
  chownSync(file, 4_001, 4_002);
  symlinkSync(file, link);
  for (const line of [`renew owned --data-dir ${live.dataDir} --credentials`, "passphrase --new-passphrase-command pwd"]) {
    const before = readFileSync(file, "utf8");
    await runOk(KISEKI, ["tenant", ...words(line), link]);
    expect(readFileSync(file, "utf8")).not.toBe(before);
    expect([lstatSync(link).isSymbolicLink(), statSync(file)]).toMatchObject([true, { uid: 4_001, gid: 4_002, mode: 0o100600 }]);
  }
});
