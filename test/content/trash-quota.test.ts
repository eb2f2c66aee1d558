/** The trash in a namespace that is at its quota. */
import { afterAll, beforeAll, beforeEach, expect, test } from "bun:test";
import { join } from "node:path";
import { until } from "../support/deadline.ts";
import { allowWarnings, cleanUp, KISEKI, runOk, type TestMount, TestNode } from "../support/harness.ts";
import { wholeLines } from "../support/live-files.ts";
import { ALICE, mountForUsers, ROOT, runAs, runOkAs } from "../support/posix/users.ts";

const MIB = 1 << 20;

let node: TestNode;
beforeAll(async () => {
  node = await TestNode.start();
});
afterAll(cleanUp);
beforeEach(() => allowWarnings("EDQUOT"));

const limit = (namespace: string, ...args: string[]): Promise<string> =>
  runOk(KISEKI, ["tenant", "limit", "t", "--namespace", namespace, ...args, "--data-addr", node.addr, "--ca", join(node.dataDir, "pki")]);

async function limitedMount(namespace: string, ...limits: string[]): Promise<TestMount> {
  await runOk(KISEKI, ["namespace", "create", namespace, "--data-addr", node.addr, "--credentials", await node.credentials("t")]);
  await limit(namespace, ...limits);
  const mount = await mountForUsers(node, "allow_other,trash_days=7", { namespace });
  await runOkAs(ROOT, mount.path, "chmod 777 .");
  return mount;
}

test("[TRASH-5] a user at the quota sees the bytes of the trash, and frees them", async () => {
  await using mount = await limitedMount("bytes", "--bytes", "12M");
  const as = (script: string): Promise<string> => runOkAs(ALICE, mount.path, script);
  await as("head -c 8M /dev/urandom > big; sync big; rm big");
  const write = "head -c 8M /dev/urandom > new && sync new";
  expect((await runAs(ALICE, mount.path, write)).stderr).toContain("Disk quota exceeded");
  expect(JSON.parse(await as("kiseki quota . --json")).trash).toEqual({
    bytes: 8 * MIB,
    perNamespace: [{ namespace: "bytes", bytes: 8 * MIB }],
  });
  expect((await as("kiseki quota .")).match(/(?<=in the trash +)\S+ MiB/g)).toEqual(["8.0 MiB", "8.0 MiB"]);
  await as("rm new; kiseki trash empty");
  expect(JSON.parse(await as("kiseki quota . --json")).trash.bytes).toBe(0);
  expect((await as("kiseki quota .")).match(/(?<=in the trash +)\S+ B/g)).toEqual(["0 B", "0 B"]);
  await as(write);
});

test("a list of several namespaces omits their rows of 0 B", async () => {
  const connection = ["--data-addr", node.addr, "--credentials", await node.credentials("t")];
  for (const name of ["one", "two"])
    await runOk(KISEKI, ["namespace", "create", name, "--bytes", "1M", "--ca", join(node.dataDir, "pki"), ...connection]);
  const table = await runOk(KISEKI, ["quota", ...connection]);
  expect(table).toMatch(/^one: bytes .*\none: files/m);
  expect(table.match(/in snapshots/g)).toHaveLength(1);
});

test("[TRASH-1, TRASH-9] a tree is deleted and restored, also in parts, without a free inode", async () => {
  await using mount = await limitedMount("inodes", "--inodes", "100");
  const as = (script: string): Promise<string> => runOkAs(ALICE, mount.path, script);
  const describe = "find tree -printf '%p %y %m %s %l\\n' | sort";
  await as(`echo x > first; rm first; mkdir -p tree/a/b tree/c; chmod 750 tree/a; cd tree; echo old > a/f; rm a/f
    echo new > a/f; echo long > a/b/$(printf %0255d 1); ln -s f a/link; : > c/empty`);
  const before = await as(describe);
  // A long name takes a further inode.
  await as("rm tree/a/b/0*");
  expect((await runAs(ALICE, mount.path, "for i in $(seq 100); do : > fill-$i; done")).stderr).toContain("Disk quota exceeded");
  await as("rm -r tree");
  const versions = "kiseki trash list tree/a/f --json | tail -1";
  const oldest = await as(versions);
  await as("kiseki trash restore tree/a/f");
  await as("kiseki trash restore tree/a/b; kiseki trash restore tree/a/link; kiseki trash restore tree/c");
  expect([await as(describe), await as("cat tree/a/f"), await as(versions)]).toEqual([before, "new\n", oldest]);
  // Only the inode of the long name was freed.
  expect(JSON.parse(await runOk(KISEKI, ["fsck", mount.path, "--json", "--credentials", await node.credentials("t")]))).toMatchObject({
    inodes: 99,
  });
});

test("[TRASH-6] a file for which the quota leaves no trash directory is deleted, and logged without its name", async () => {
  allowWarnings("deleted without an entry in the trash");
  await using mount = await limitedMount("few", "--inodes", "2");
  const ino = Number(await runOkAs(ALICE, mount.path, "echo x > secret; stat -c %i secret; rm secret"));
  const logged = (): string[] => wholeLines(mount.log()).filter((line) => line.includes("deleted without an entry in the trash"));
  await until(() => logged().length > 0, "the log line");
  expect(logged().map((line) => JSON.parse(line))).toMatchObject([{ directory: 1, ino, reason: expect.stringContaining("2 inodes") }]);
  expect(logged().join()).not.toContain("secret");
});
