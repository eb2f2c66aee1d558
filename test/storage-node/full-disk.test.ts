/** The storage node's disk is full: the writer gets an error, other clients keep working, and deleting frees space. */
import { afterAll, beforeAll, beforeEach, expect, test } from "bun:test";
import { readdirSync, statSync } from "node:fs";
import { join } from "node:path";
import { until } from "../support/deadline.ts";
import { cleanUp, declareFault, KISEKI, run, runOk, TestMount, TestNode } from "../support/harness.ts";
import { smallDisk } from "../support/node/disk.ts";
import { describeTree } from "../support/posix/trees.ts";

const DISK = "96M";
const KEPT_MIB = 8;
const AGAIN_MIB = 30;
/** Space for the node's records and their journals, in addition to the data. */
const SPARE_MIB = 10;
const MIB = 1024 * 1024;
/** How long the node may take to collect unreferenced chunks. */
const COLLECT_TIMEOUT_MS = 60_000;

let node: TestNode;
let mount: TestMount;

beforeAll(async () => {
  const disk = await smallDisk(DISK);
  node = await TestNode.start({ dataDir: join(disk, "data") });
  mount = await TestMount.mount(node);
});
afterAll(cleanUp);
beforeEach(declareFault);

/** Writes incompressible bytes. Prints the system call that failed, and its error. */
const FILLER = `
import os, errno, sys
fd = os.open(sys.argv[1], os.O_WRONLY | os.O_CREAT, 0o644)
def attempt(name, call):
    try: call()
    except OSError as e: print(name, errno.errorcode[e.errno]); return False
    return True
for i in range(int(sys.argv[2])):
    if not attempt("write", lambda: os.write(fd, os.urandom(1 << 20))): break
attempt("fsync", lambda: os.fsync(fd))
attempt("close", lambda: os.close(fd))
`;
const fill = (name: string, mib: number) => runOk("python3", ["-c", FILLER, join(mount.path, name), String(mib)], { timeoutMs: 120_000 });

test("[DIFF-6] fallocate of more than the free space is ENOSPC and changes nothing; a smaller one extends the file", async () => {
  const file = join(mount.path, "allocated");
  await runOk("bash", ["-c", `echo content > ${file}`]);
  expect(await run("fallocate", ["-l", "10G", file])).toMatchObject({
    status: 1,
    stderr: expect.stringContaining("No space left on device"),
  });
  expect(await runOk("cat", [file])).toBe("content\n");
  await runOk("fallocate", ["-l", "10M", file]);
  expect((await runOk("stat", ["-c", "%s", file])).trim()).toBe(String(10 * MIB));
  await runOk("rm", [file]);
});

test("[WRITE-5] a writer that fills the disk gets ENOSPC from write, fsync or close, and existing data is intact", async () => {
  expect(await fill("kept", KEPT_MIB)).toBe("");
  await runOk("bash", ["-c", "mkdir directory; echo small > directory/small"], { cwd: mount.path });
  const before = await describeTree(join(mount.path, "directory"));
  const told = await fill("too large", 200);
  expect(told).toMatch(/^(write|fsync|close) ENOSPC$/m);
  expect(told).not.toMatch(/EIO|ENOTCONN|ETIMEDOUT/);
  expect(mount.isRunning).toBe(true);
  expect(await describeTree(join(mount.path, "directory"))).toBe(before);
  expect((await runOk("stat", ["-c", "%s", join(mount.path, "kept")])).trim()).toBe(String(KEPT_MIB * MIB));
});

test("[SPACE-4] df shows the full disk; reading, deleting and a clean umount still work, and space is freed", async () => {
  const available = async () =>
    Number((await runOk("stat", ["-f", "-c", "%a %S", mount.path])).split(" ").reduce((a, b) => String(Number(a) * Number(b))));
  // The free space is less than the chunk that got ENOSPC.
  expect(await available()).toBeLessThan(5 * MIB);
  const checksum = await runOk("sha256sum", [join(mount.path, "kept")]);
  await runOk("rm", [join(mount.path, "too large")]);
  // A failed attempt leaves chunks that are collected only later. So wait until df shows enough space, and try once.
  const deadline = performance.now() + COLLECT_TIMEOUT_MS;
  while ((await available()) < (AGAIN_MIB + SPARE_MIB) * MIB && performance.now() < deadline) await Bun.sleep(200);
  expect(await fill("again", AGAIN_MIB)).toBe("");
  await mount.unmount();
  mount = await TestMount.mount(node);
  expect((await runOk("sha256sum", [join(mount.path, "kept")])).split(" ")[0]).toBe(checksum.split(" ")[0] as string);
  expect((await runOk("stat", ["-c", "%s", join(mount.path, "again")])).trim()).toBe(String(AGAIN_MIB * MIB));
});

test("the node has no corruption", async () => {
  await mount.unmount();
  await node.stop();
  const { status, stdout } = await run(KISEKI, ["serve", "--data-dir", node.dataDir, "--verify"]);
  expect(stdout).toContain(" 0 damages");
  expect(status).toBe(0);
});

test("[SPACE-9] on a disk that something else has filled to the last block, every way to free space works", async () => {
  const disk = await smallDisk("128M");
  await using full = await TestNode.start({ dataDir: join(disk, "data"), args: ["--gc-grace", "1s"] });
  const own = ["--data-addr", full.addr, "--credentials", await full.credentials("t")];
  await runOk(KISEKI, ["namespace", "create", "other", ...own]);
  await using all = await TestMount.mount(full, { namespace: "default,other" });
  const sh = (script: string) => runOk("sh", ["-ec", script], { cwd: all.path });
  // The filler also takes the blocks that ext4 leaves to root. A file must free more than those, or the node cannot refill its reserve.
  const FILE_BYTES = 16 * 2 ** 20;
  const write = (names: string) => sh(`for name in ${names}; do head -c ${FILE_BYTES} /dev/urandom > $name; sync $name; done`);
  const chunkBytes = (): number =>
    readdirSync(join(full.dataDir, "tenants/t/chunks"), { recursive: true, withFileTypes: true })
      .filter((entry) => entry.isFile())
      .reduce((sum, { parentPath, name }) => sum + (statSync(join(parentPath, name), { throwIfNoEntry: false })?.size ?? 0), 0);
  const fillDisk = () => run("sh", ["-c", `cat /dev/zero >> ${join(disk, "filler")}; sync ${join(disk, "filler")}`]);
  const reserveFiles = (): number => readdirSync(full.dataDir).filter((name) => name.startsWith("reserve-")).length;
  const wholeReserve = reserveFiles();
  /** Each step frees one file. The last commit makes the node refill its reserve. */
  const frees = async (work: () => Promise<unknown>): Promise<void> => {
    const before = chunkBytes();
    await fillDisk();
    await work();
    await until(() => chunkBytes() <= before - FILE_BYTES, "the chunks to be collected");
    await sh("chmod 755 default; sync default");
    await until(() => reserveFiles() === wholeReserve, "the node to refill its reserve");
  };
  await write("default/kept");
  await runOk(KISEKI, ["snapshot", "create", join(all.path, "default"), "v1"]);
  await sh("rm default/kept");
  await write("default/deleted default/truncated other/file");

  await frees(() => runOk(KISEKI, ["snapshot", "delete", join(all.path, "default"), "v1"]));
  await frees(() => sh("rm default/deleted"));
  await frees(() => sh("truncate -s 0 default/truncated"));
  await frees(async () => {
    await runOk(KISEKI, ["namespace", "delete", "other", "--force", "--keep", "0", ...own]);
    await until(async () => (await run(KISEKI, ["gc", ...own])).status === 0 && chunkBytes() === 0, "gc to sweep the namespace's chunks");
  });
  await fillDisk();
  await runOk(KISEKI, ["tenant", "shred", "t", "--yes", ...own]);
});
