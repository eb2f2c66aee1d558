/** rsync -aHAX to and from a mount. A second run has nothing to do, even on a new mount. */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { join } from "node:path";
import { cleanUp, runOk, TestMount, TestNode, tempDirectory } from "../support/harness.ts";
import { createTree, describeTree } from "../support/posix/trees.ts";

let node: TestNode;
let mount: TestMount;
let local: string;

beforeAll(async () => {
  local = tempDirectory("rsync-");
  await createTree(join(local, "tree"));
  node = await TestNode.start();
  mount = await TestMount.mount(node);
});
afterAll(cleanUp);

/** Makes rsync compare nanoseconds. Otherwise it treats the mtime of a file that it has just created as already correct. */
const EXACT_TIMES = "--modify-window=-1";

/** Returns rsync's changes, one line per item. */
const rsync = (from: string, to: string, ...more: string[]) =>
  runOk("rsync", ["-aHAX", "--numeric-ids", "--itemize-changes", ...more, `${from}/`, `${to}/`]);

test("to the mount: the second run copies nothing", async () => {
  const tree = join(local, "tree");
  const copy = join(mount.path, "copy");
  const first = await rsync(tree, copy);
  expect(first).toContain(">f+++++++++ size-4194305");
  expect(await describeTree(copy)).toBe(await describeTree(tree));
  expect(await rsync(tree, copy)).toBe("");
  expect(await rsync(tree, copy, "--checksum", "--delete")).toBe("");
});

test("the second run copies nothing on another mount either", async () => {
  await mount.unmount();
  mount = await TestMount.mount(node);
  expect(await rsync(join(local, "tree"), join(mount.path, "copy"), "--checksum", "--delete")).toBe("");
});

test("only changed files are copied, and removed files are deleted", async () => {
  const changed = join(local, "changed");
  await runOk("cp", ["-a", join(local, "tree"), changed]);
  const script =
    "echo more >> size-16384; rm -r directory-7; mv directory-6 new; setfattr -n user.colour -v red size-1; chmod 700 directory-3; ln -f size-4095 'hard link 2'";
  await runOk("bash", ["-c", script], { cwd: changed });
  const items = await rsync(changed, join(mount.path, "copy"), "--delete", EXACT_TIMES);
  expect(items).toContain("size-16384");
  expect(items).not.toContain("size-65536");
  expect(await describeTree(join(mount.path, "copy"))).toBe(await describeTree(changed));
  expect(await rsync(changed, join(mount.path, "copy"), "--delete", EXACT_TIMES)).toBe("");
});

test("an in-place update with block comparison writes only part of a large file", async () => {
  const changed = join(local, "changed");
  await runOk("bash", ["-c", "printf XYZ | dd of=size-4194305 bs=1 seek=2000000 conv=notrunc status=none"], { cwd: changed });
  const told = await rsync(changed, join(mount.path, "copy"), "--inplace", "--no-whole-file", "--stats", EXACT_TIMES);
  expect(Number(/Literal data: ([\d,]+)/.exec(told)?.[1]?.replaceAll(",", ""))).toBeLessThan(100_000);
  expect(await describeTree(join(mount.path, "copy"))).toBe(await describeTree(changed));
});

test("from the mount: the second run copies nothing", async () => {
  const copy = join(mount.path, "copy");
  await rsync(copy, join(local, "back"), EXACT_TIMES);
  expect(await describeTree(join(local, "back"))).toBe(await describeTree(copy));
  expect(await rsync(copy, join(local, "back"), "--checksum")).toBe("");
});
