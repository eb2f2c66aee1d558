/**
 * An impossible mount prints one line with the remedy, exits with status 1 and mounts nothing. Also covers a dead mount on the mountpoint.
 */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { readFileSync, symlinkSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { kiseki, mountArguments, mountpoint, ownCacheArguments } from "../support/cli.ts";
import { cleanUp, isMounted, KISEKI, run, runOk, TestNode, tempDirectory } from "../support/harness.ts";
import { killClient, mountProcesses } from "../support/mount/mount-processes.ts";

let node: TestNode;
let args: string[];
let directory: string;

beforeAll(async () => {
  node = await TestNode.start();
  directory = tempDirectory("cli-");
  args = [...(await mountArguments(node)), "--log-file", join(directory, "mount.log")];
});
afterAll(cleanUp);

async function expectRefused(path: string, message: RegExp, more: string[] = []): Promise<void> {
  const result = await kiseki(["mount", path, ...args, ...more]);
  expect(result.stderr).toMatch(message);
  expect(result.stderr).toMatch(/^kiseki: .+\n$/);
  expect(result).toMatchObject({ status: 1, stdout: "" });
  expect(mountProcesses(path)).toEqual([]);
}

test("a missing directory, a file, and a path through a file are refused", async () => {
  await expectRefused(join(directory, "missing"), /no such directory.*mkdir -p/);
  writeFileSync(join(directory, "file"), "");
  await expectRefused(join(directory, "file"), /not a directory/);
  await expectRefused(join(directory, "file/below"), /not a directory/);
});

test("a non-empty directory is refused, unless nonempty is given", async () => {
  const path = mountpoint();
  writeFileSync(join(path, "here first"), "");
  await expectRefused(path, /not empty.*here first.*nonempty/);
  expect(isMounted(path)).toBe(false);
  expect((await kiseki(["mount", path, ...args, "-o", "nonempty"])).status).toBe(0);
  expect(await runOk("ls", [path])).toBe("");
  expect((await kiseki(["umount", path])).status).toBe(0);
  expect(await runOk("ls", [path])).toBe("here first\n");
});

test("a directory with a live kiseki mount is refused, and that mount keeps working", async () => {
  const path = mountpoint();
  expect((await kiseki(["mount", path, ...args])).status).toBe(0);
  await runOk("touch", [join(path, "inside")]);
  await expectRefusedOverMount(path);
  const link = join(directory, "link to it");
  symlinkSync(path, link);
  await expectRefusedOverMount(link);
  expect(await runOk("ls", [path])).toBe("inside\n");
  expect((await kiseki(["umount", link])).status).toBe(0);
  expect(isMounted(path)).toBe(false);
});

async function expectRefusedOverMount(path: string): Promise<void> {
  const result = await kiseki(["mount", path, ...args]);
  expect(result.stderr).toMatch(/^kiseki: .*kiseki is mounted there already.*umount.*\n$/);
  expect(result.status).toBe(1);
}

test("a missing /dev/fuse is reported with a remedy", async () => {
  const path = mountpoint();
  // A private mount namespace with a different /dev.
  const hide = 'mount -t tmpfs none /dev && mknod -m 666 /dev/null c 1 3 && exec "$@"';
  const result = await run("unshare", ["-m", "bash", "-c", hide, "bash", "setsid", "--wait", KISEKI, "mount", path, ...args]);
  expect(result.stderr).toMatch(/^kiseki: \/dev\/fuse is missing: .*modprobe fuse.*--device \/dev\/fuse.*\n$/);
  expect(result.status).toBe(1);
});

test("a failed mount does not touch the log of the mount that runs on that directory", async () => {
  const path = mountpoint();
  const log = join(directory, "mount.log");
  expect((await kiseki(["mount", path, ...args])).status).toBe(0);
  const before = readFileSync(log, "utf8");
  const second = await kiseki(["mount", path, ...args]);
  expect(second).toMatchObject({ status: 1, stderr: expect.stringMatching(/^kiseki: .*mounted there already.*\n$/) });
  expect(readFileSync(log, "utf8").slice(before.length)).not.toMatch(/stack|MountError|already/);
  expect((await kiseki(["umount", path])).status).toBe(0);
});

test("the mountpoint of a killed client can be reused at once", async () => {
  const path = mountpoint();
  const cache = ownCacheArguments();
  expect((await kiseki(["mount", path, ...args, ...cache])).status).toBe(0);
  await runOk("bash", ["-c", "echo kept > kept; sync kept"], { cwd: path });
  killClient(path);
  expect((await run("ls", [path])).stderr).toMatch(/not connected|Software caused connection abort|Connection reset|Transport/);
  const again = await kiseki(["mount", path, ...args, ...cache]);
  expect(again).toEqual({ status: 0, stdout: "", stderr: "" });
  expect(await runOk("cat", [join(path, "kept")])).toBe("kept\n");
  expect((await kiseki(["umount", path])).status).toBe(0);
  expect(isMounted(path)).toBe(false);
});
