/** `kiseki namespace create` with an owner, a mode and limits. */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { mkdirSync, rmSync } from "node:fs";
import { join } from "node:path";
import { kiseki, mountArguments } from "../support/cli.ts";
import { allowWarnings, cleanUp, declareFault, KISEKI, run, runOk, TestMount, TestNode, tempDirectory } from "../support/harness.ts";
import { ALICE, mountForUsers, PROJECT_GID, runOkAs } from "../support/posix/users.ts";

afterAll(cleanUp);

let node: TestNode;
let asTenant: string[];
let ca: string[];
beforeAll(async () => {
  node = await TestNode.start();
  asTenant = await mountArguments(node);
  ca = ["--ca", join(node.dataDir, "pki")];
});

const create = (...args: string[]) => kiseki(["namespace", "create", ...args, ...asTenant]);
const names = async () => (await runOk(KISEKI, ["namespace", "list", ...asTenant])).trim().split("\n");

test("[PROJECT-1] a project's members write to a new namespace at once, within its quota, and files get its group", async () => {
  allowWarnings("EDQUOT");
  const owner = `daemon:${PROJECT_GID}`;
  expect(await create("climate", "--owner", owner, "--mode", "2770", "--bytes", "1G", "--inodes", "3", ...ca)).toMatchObject({
    status: 0,
    stdout: expect.stringMatching(
      /^kiseki: created namespace climate of tenant t \(owner daemon:\w+, mode 2770, quota 1G bytes and 3 inodes\)/,
    ),
    stderr: "",
  });
  const mount = await mountForUsers(node, "allow_other", { namespace: "climate" });
  await runOkAs(ALICE, mount.path, "mkdir results");
  await runOk("touch", ["by-root"], { cwd: mount.path });
  expect(await runOk("stat", ["-c", "%u:%g %a", ".", "results", "by-root"], { cwd: mount.path })).toMatch(
    new RegExp(`^1:${PROJECT_GID} 2770\n${ALICE.uid}:${PROJECT_GID} 2...\n0:${PROJECT_GID} ...\n$`),
  );
  expect((await run("touch", ["fourth"], { cwd: mount.path })).stderr).toContain("Disk quota exceeded");
  expect(await kiseki(["fsck", mount.path])).toMatchObject({ status: 0 });
  expect(await create("climate", "--mode", "777")).toMatchObject({
    status: 1,
    stderr: expect.stringContaining("namespace climate exists"),
  });
});

test("the owner has the forms of chown, and a name that was another namespace's gets the settings too", async () => {
  const json = async (...args: string[]) => JSON.parse((await create(...args, "--json")).stdout);
  expect(await json("a", "--owner", "daemon:")).toEqual({ name: "a", uid: 1, gid: 1, mode: "0755" });
  expect(await json("b", "--owner", ":4000000000", "--mode", "0")).toEqual({ name: "b", uid: 0, gid: 4_000_000_000, mode: "0000" });
  expect(await kiseki(["namespace", "rename", "a", "c", ...asTenant])).toMatchObject({ status: 0 });
  expect(await json("a", "--owner", "7", "--inodes", "0", ...ca)).toEqual({ name: "a", uid: 7, gid: 0, mode: "0755", inodes: 0 });
  await using mount = await TestMount.mount(node, { namespace: "a,c" });
  expect(await runOk("stat", ["-c", "%u:%g", "a", "c"], { cwd: mount.path })).toBe("7:0\n1:1\n");
});

test("an issuer sets the limits without the CA", async () => {
  const issuer = join(tempDirectory(), "issuer.json");
  expect(await kiseki(["tenant", "issuer", "t", ...ca, "--credentials", await node.credentials("t"), "--out", issuer])).toMatchObject({
    status: 0,
  });
  const created = await kiseki([
    "namespace",
    "create",
    "issued",
    "--bytes",
    "1M",
    "--json",
    "--data-addr",
    node.addr,
    "--credentials",
    issuer,
  ]);
  expect(created).toEqual({ status: 0, stdout: '{"name":"issued","bytes":1048576}\n', stderr: "" });
});

test("[PROJECT-1] a wrong option or a failed step leaves no namespace", async () => {
  declareFault();
  const refusals: [string[], number, string][] = [
    [["--owner", "no-such-user"], 2, "knows no user no-such-user"],
    [["--owner", "0:no-such-group"], 2, "knows no group no-such-group"],
    [["--owner", ""], 2, "expected USER"],
    [["--mode", "789"], 2, "expected an octal mode"],
    [["--mode", "17777"], 2, "expected an octal mode"],
    [["--bytes", "much", ...ca], 2, "expected a number"],
    [["--bytes", "1G"], 2, "--ca"],
    [["--bytes", "1G", "--ca", tempDirectory()], 1, "give the pki directory"],
  ];
  for (const [args, status, text] of refusals)
    expect(await create("half", ...args)).toMatchObject({ status, stdout: "", stderr: expect.stringContaining(text) });
  const limits = join(node.dataDir, "limits.json");
  rmSync(limits, { force: true });
  mkdirSync(limits);
  const failed = await create("half", "--mode", "770", "--bytes", "1G", ...ca);
  expect(failed).toMatchObject({ status: 1, stderr: expect.stringMatching(/^kiseki: namespace half was not created: .*\n$/) });
  expect(await names()).not.toContain("half");
});
