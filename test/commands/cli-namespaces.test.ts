/** One mount of several or all namespaces, and operations across them. */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { join } from "node:path";
import { kiseki, mountArguments } from "../support/cli.ts";
import { until } from "../support/deadline.ts";
import { cleanUp, KISEKI, run, runOk, TestMount, TestNode } from "../support/harness.ts";

let node: TestNode;

beforeAll(async () => {
  node = await TestNode.start();
  for (const name of ["photos", "music"]) expect((await namespace("create", name)).status).toBe(0);
});
afterAll(cleanUp);

async function namespace(...args: string[]) {
  return await kiseki(["namespace", ...args, ...(await mountArguments(node))]);
}

/** Runs each system call in a child process in `directory`. Returns the errno names. */
async function python(directory: string, ...calls: string[]): Promise<string[]> {
  const script = [
    "import os, errno",
    ...calls.map((call) => `try:\n  print(${call})\nexcept OSError as e:\n  print(errno.errorcode[e.errno])`),
  ];
  return (await runOk("python3", ["-c", script.join("\n")], { cwd: directory })).trim().split("\n");
}

test("[DIFF-3] two namespaces are two directories; renaming or linking between them is EXDEV, and mv copies", async () => {
  await using mount = await TestMount.mount(node, { namespace: "photos", args: ["--namespace", "music"] });
  expect((await runOk("ls", [mount.path])).trim().split("\n").sort()).toEqual(["music", "photos"]);
  await runOk("bash", ["-c", "mkdir photos/dir; echo one > photos/dir/one; echo two > music/two"], { cwd: mount.path });
  const responses = await python(
    mount.path,
    "os.rename('photos/dir/one', 'music/one')",
    "os.link('photos/dir/one', 'music/one')",
    "os.rename('photos/dir', 'music/dir')",
    "os.rename('photos/dir/one', 'one')",
    "os.rename('photos/dir/one', 'photos/one')",
    "os.link('music/two', 'music/three')",
  );
  expect(responses.slice(0, 3)).toEqual(["EXDEV", "EXDEV", "EXDEV"]);
  expect(responses[3]).toMatch(/^E[A-Z]+$/);
  expect(responses.slice(4)).toEqual(["None", "None"]);
  await runOk("mv", ["photos/one", "music/"], { cwd: mount.path });
  expect(await runOk("cat", [join(mount.path, "music/one")])).toBe("one\n");
  await mount.unmount();
});

test("the directory of namespaces can't be changed by hand", async () => {
  await using mount = await TestMount.mount(node, { namespace: "all" });
  const responses = await python(
    mount.path,
    "os.mkdir('new')",
    "open('file', 'w')",
    "os.rmdir('photos')",
    "os.rename('photos', 'pictures')",
    "os.symlink('x', 'y')",
    "os.stat('nosuch')",
  );
  for (const response of responses) expect(response).toMatch(/^E[A-Z]+$/);
  expect(responses[5]).toBe("ENOENT");
  expect((await runOk("ls", [mount.path])).trim().split("\n").sort()).toEqual(["default", "music", "photos"]);
});

test("all: files appear in their own namespace, with distinct inode numbers", async () => {
  await using mount = await TestMount.mount(node, { namespace: "all" });
  expect(
    await runOk("find", [".", "-type", "f", "-printf", "%P\\n"], { cwd: mount.path }).then((text) => text.trim().split("\n").sort()),
  ).toEqual(["music/one", "music/three", "music/two"]);
  const inodes = (await runOk("find", [".", "-mindepth", "1", "-type", "d", "-printf", "%i\\n"], { cwd: mount.path })).trim().split("\n");
  expect(new Set(inodes).size).toBe(inodes.length);
  await using single = await TestMount.mount(node, { namespace: "music" });
  expect(await runOk("cat", [join(single.path, "two")])).toBe("two\n");
  expect((await run("stat", [join(single.path, "music")])).status).toBe(1);
});

test("a namespace that is created later appears in a mount of all", async () => {
  await using mount = await TestMount.mount(node, { namespace: "all" });
  await runOk("ls", [mount.path]);
  expect((await namespace("create", "later")).status).toBe(0);
  await runOk("bash", ["-c", "echo hello > later/file"], { cwd: mount.path });
  // Listed at the latest when the kernel's copy of the directory has expired (meta_ttl_ms).
  await until(async () => (await runOk("ls", [mount.path])).includes("later"), "the namespace to be listed");
  expect(await runOk("cat", [join(mount.path, "later/file")])).toBe("hello\n");
  // Not killed: the next test needs the file, which may still be buffered.
  await mount.unmount();
});

test("a namespace is deleted when it is empty, or by force", async () => {
  const refused = await namespace("delete", "later");
  expect(refused).toMatchObject({ status: 2, stderr: expect.stringMatching(/^kiseki: .*--force\n$/) });
  expect((await namespace("delete", "later", "--force")).status).toBe(0);
  expect((await namespace("list")).stdout).toBe("default\nmusic\nphotos\n");
  const gone = await kiseki(["mount", node.dataDir, ...(await mountArguments(node)), "--namespace", "later", "-o", "nonempty"]);
  expect(gone).toMatchObject({
    status: 1,
    stderr: expect.stringMatching(/^kiseki: .*no namespace later.*kiseki namespace create later.*\n$/),
  });
});

test("[SPACE-6] a deleted namespace is restored with its content, also after a node restart and garbage collection", async () => {
  const bytes = "x".repeat(300_000);
  await namespace("create", "kept");
  const before = await TestMount.mount(node, { namespace: "kept" });
  await runOk("bash", ["-c", "mkdir a; cat > a/file; sync a/file"], { cwd: before.path, stdin: bytes });
  expect(await namespace("delete", "kept", "--force", "--keep", "30d")).toMatchObject({
    status: 0,
    stdout: expect.stringMatching(
      /^kiseki: namespace kept is deleted; until \S+Z you can restore it with: kiseki namespace undelete kept\n$/,
    ),
  });
  expect((await run("ls", [join(before.path, "a")])).status).not.toBe(0);
  await before.kill();
  expect((await namespace("list")).stdout).not.toContain("kept");
  expect((await namespace("list", "--deleted")).stdout).toMatch(/^kept\tuntil /m);
  await node.restart();
  await namespace("create", "kept");
  expect(await namespace("undelete", "kept")).toMatchObject({
    status: 1,
    stderr: expect.stringContaining("there is a new namespace kept"),
  });
  await namespace("delete", "kept");
  await runOk(KISEKI, ["gc", ...(await mountArguments(node))]);
  expect(await namespace("undelete", "kept")).toMatchObject({ status: 0 });
  await using mount = await TestMount.mount(node, { namespace: "kept" });
  expect(await runOk("cat", [join(mount.path, "a/file")])).toBe(bytes);
  await mount.unmount();
  expect(await namespace("delete", "kept", "--force", "--keep", "0")).toMatchObject({
    status: 0,
    stdout: "kiseki: namespace kept is deleted permanently\n",
  });
  expect(await namespace("undelete", "kept")).toMatchObject({
    status: 1,
    stderr: expect.stringContaining("kiseki namespace list --deleted"),
  });
});

test("tenants see only their own namespaces", async () => {
  await node.credentials("stranger");
  const listed = await kiseki(["namespace", "list", ...(await mountArguments(node, "stranger"))]);
  expect(listed).toMatchObject({ status: 0, stdout: "default\n" });
  await using mount = await TestMount.mount(node, { tenant: "stranger", namespace: "all" });
  expect(await runOk("find", [mount.path, "-mindepth", "1", "-printf", "%P\\n"])).toBe("default\n");
});

test("an empty namespace that is mounted is deleted only with consent, and can be restored", async () => {
  for (const name of ["fresh", "unused"]) await namespace("create", name);
  await using mount = await TestMount.mount(node, { namespace: "fresh" });
  await namespace("rename", "fresh", "job");
  const args = ["namespace", "delete", "job", ...(await mountArguments(node))];
  const refusal = { status: 2, stderr: expect.stringContaining("namespace job is in use by 1 mount") };
  expect(await run("setsid", ["--wait", KISEKI, ...args])).toMatchObject(refusal);
  expect((await namespace("delete", "unused")).stdout).toContain("was empty, and is deleted");
  await node.restart();
  expect(await run("setsid", ["--wait", KISEKI, ...args])).toMatchObject(refusal);
  expect((await namespace("delete", "job", "--force")).stdout).toContain("kiseki namespace undelete job");
  await mount.kill();
});
