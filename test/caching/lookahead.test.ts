/** A directory whose files are looked up one by one is listed for the kernel (src/client/fuse/lookahead). */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { readFileSync, readlinkSync } from "node:fs";
import { join } from "node:path";
import { until } from "../support/deadline.ts";
import { cleanUp, KISEKI, run, runOk, TestMount, TestNode } from "../support/harness.ts";
import { dropKernelCache } from "../support/mount/kernel-cache.ts";
import { listerProcesses } from "../support/mount/mount-processes.ts";
import { requestsDuring } from "../support/mount/request-counts.ts";

/** Several replies' worth. File N has N bytes. */
const FILES = 1_200;
const STAT = "import os, sys; print(sum(os.stat(str(n)).st_size for n in range(int(sys.argv[1]), int(sys.argv[2]))))";

let node: TestNode;
let writer: TestMount;

async function sizeOfFiles(cwd, from, to) {
  return Number(await runOk("python3", ["-c", STAT, `${from}`, `${to}`], { cwd }));
}

const sum = (from, to) => ((from + to - 1) * (to - from)) / 2;

/** Looks up a few files until that has made the lister list them all, and the others cost no request. */
async function untilListed(mount, directory) {
  await until(async () => {
    await dropKernelCache(mount);
    let isListed = false;
    const first = await requestsDuring(mount.path, async () => {
      expect(await sizeOfFiles(directory, 0, 100)).toBe(sum(0, 100));
      await Bun.sleep(300);
    });
    if (first.readdirplus === undefined) return false;
    const rest = await requestsDuring(mount.path, async () => {
      isListed = (await sizeOfFiles(directory, 100, FILES)) === sum(100, FILES);
    });
    // Python looks for a few names of its own.
    return isListed && (rest.lookup ?? 0) < 10;
  }, "lookups without requests");
}

beforeAll(async () => {
  node = await TestNode.start();
  writer = await TestMount.mount(node, { hasTenantKey: true });
  const fill = `import os; os.makedirs("a/b"); [open(f"a/b/{n}", "wb").write(bytes(n)) for n in range(${FILES})]`;
  await runOk("python3", ["-c", fill], { cwd: writer.path });
  await runOk(KISEKI, ["snapshot", "create", writer.path, "v1"]);
});
afterAll(cleanUp);

test.each([
  ["a directory", "rw", "a/b"],
  ["the root of a mount", "subdir=/a/b", "."],
  ["a directory of a snapshot", "snapshot=v1", "a/b"],
])("after a few lookups in %s, the others need no request", async (_, options, directory) => {
  const mount = await TestMount.mount(node, { args: ["-o", options] });
  await untilListed(mount, join(mount.path, directory));
  await runOk(KISEKI, ["umount", mount.path]);
  await until(() => listerProcesses(mount.path).length === 0, "the lister's exit");
});

test("another mount's changes replace the listed entries", async () => {
  const mount = await TestMount.mount(node);
  await untilListed(mount, join(mount.path, "a/b"));
  await runOk("bash", ["-ec", "mv 500 moved; mv 600 500; sync ."], { cwd: join(writer.path, "a/b") });
  const seen = await run("stat", ["-c", "%s", "500", "600", "moved"], { cwd: join(mount.path, "a/b") });
  await runOk("bash", ["-ec", "mv 500 600; mv moved 500; sync ."], { cwd: join(writer.path, "a/b") });
  expect(seen.stdout).toBe("600\n500\n");
});

test("the lister has no FUSE device, and does not make the mount busy while it has files open", async () => {
  const mount = await TestMount.mount(node);
  const directory = join(mount.path, "a/b");
  await untilListed(mount, directory);
  const [lister] = listerProcesses(mount.path);
  const openFiles = () => Array.from(new Bun.Glob("*").scanSync({ cwd: `/proc/${lister}/fd`, onlyFiles: false }));
  const linkOf = (fd) => readlinkSync(`/proc/${lister}/fd/${fd}`);
  const stopLister = async () => {
    process.kill(lister, "SIGSTOP");
    await until(() => /^State:\tT/m.test(readFileSync(`/proc/${lister}/status`, "utf8")), "the lister's stop");
  };
  // A running lister could close a descriptor between the listing and its readlink.
  await stopLister();
  const idleFiles = openFiles();
  expect(idleFiles.map(linkOf)).not.toContain("/dev/fuse");
  // Lets it run in steps, to catch it at work.
  await until(async () => {
    await dropKernelCache(mount);
    await sizeOfFiles(directory, 0, 100);
    process.kill(lister, "SIGCONT");
    await Bun.sleep(5);
    await stopLister();
    return openFiles().length > idleFiles.length;
  }, "a lister at work");
  const unmounted = await run("umount", [mount.path]);
  process.kill(lister, "SIGCONT");
  expect(unmounted).toMatchObject({ status: 0, stderr: "" });
  await until(() => !mount.isRunning && listerProcesses(mount.path).length === 0, "the end of the mount's processes");
});

test("a mount that may not open files by handle says so once, and serves each lookup", async () => {
  const mount = await TestMount.mount(node, { host: { via: ["setpriv", "--bounding-set=-dac_read_search"] } });
  const directory = join(mount.path, "a/b");
  await until(async () => {
    await dropKernelCache(mount);
    expect(await sizeOfFiles(directory, 0, FILES)).toBe(sum(0, FILES));
    return mount.log().includes("cannot list directories ahead");
  }, "the lister's failure");
  await dropKernelCache(mount);
  expect(await sizeOfFiles(directory, 0, FILES)).toBe(sum(0, FILES));
  expect(mount.log().match(/cannot list directories ahead/g)).toHaveLength(1);
  expect(mount.log()).toContain("open_by_handle_at");
  expect(listerProcesses(mount.path)).toEqual([]);
});
