/**
 * Garbage collection: deleted, overwritten and abandoned data leaves the node's disk. Data that a client may still read or commit stays.
 */

import { afterAll, beforeAll, expect, test } from "bun:test";
import { mkdirSync, readdirSync, statSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { until } from "../support/deadline.ts";
import { cleanUp, KISEKI, run, runOk, TestMount, TestNode, tempDirectory } from "../support/harness.ts";
import { IS_LONG } from "../support/long.ts";
import { activityOf } from "../support/mount/request-counts.ts";
import { failureText } from "../support/usage.ts";

const MIB = 1024 * 1024;
const GRACE = "1s";
/** Names and attributes are not stored in chunks. Each chunk has a few bytes of overhead. */
const SLACK_BYTES = MIB;
const REWRITE_S = IS_LONG ? 8 : 3;

let node: TestNode;
let mount: TestMount;

beforeAll(async () => {
  node = await TestNode.start({ args: ["--gc-grace", GRACE] });
  mount = await TestMount.mount(node);
});
afterAll(cleanUp);

/** Bytes in the chunks that the node stores for the tenant. */
function storedBytes(): number {
  const root = join(node.dataDir, "tenants", "t", "chunks");
  let bytes = 0;
  for (const directory of readdirSync(root)) {
    for (const name of readdirSync(join(root, directory)))
      bytes += statSync(join(root, directory, name), { throwIfNoEntry: false })?.size ?? 0;
  }
  return bytes;
}

async function untilStored(bytes: number): Promise<void> {
  await until(() => storedBytes() <= bytes + SLACK_BYTES, "unused chunks to be collected");
  expect(storedBytes()).toBeWithin(bytes, bytes + SLACK_BYTES);
}

/** Incompressible and unique, so nothing is deduplicated. */
const write = (name: string, mib: number) =>
  runOk("bash", ["-c", `head -c ${mib}M /dev/urandom > ${name} && sync ${name}`], { cwd: mount.path });

test("[SPACE-1] deleted, truncated and overwritten data is freed on the node's disk", async () => {
  await write("deleted", 24);
  await write("truncated", 24);
  await write("overwritten", 8);
  await write("kept", 8);
  expect(storedBytes()).toBeGreaterThan(60 * MIB);
  const sum = await runOk("cksum", ["kept"], { cwd: mount.path });
  await runOk("rm", ["deleted"], { cwd: mount.path });
  await runOk("truncate", ["-s", "0", "truncated"], { cwd: mount.path });
  await write("overwritten", 8);
  await untilStored(16 * MIB);
  expect(await runOk("cksum", ["kept"], { cwd: mount.path })).toBe(sum);
  await runOk("rm", ["overwritten", "kept"], { cwd: mount.path });
  await untilStored(0);
});

test("[SPACE-13] data that is uploaded and then overwritten before its commit leaves no chunks behind", async () => {
  const program = `
import os, sys
fd = os.open(sys.argv[1], os.O_WRONLY | os.O_CREAT)
for round in range(4):
    for i in range(6): os.pwrite(fd, os.urandom(4 << 20), i * (4 << 20))
os.fsync(fd)
`;
  await runOk("python3", ["-c", program, join(mount.path, "rewritten")]);
  await untilStored(24 * MIB);
  await runOk("rm", ["rewritten"], { cwd: mount.path });
  await untilStored(0);
});

test("[SPACE-1] bytes that are written again in place, or twice in one file, leave no chunks behind", async () => {
  const program = `
import os, sys
for name, data, sync in (("large", os.urandom(8 << 20), True), ("twice", os.urandom(4 << 20) * 3, True), ("small", os.urandom(100_000), False)):
    for round in range(3):
        fd = os.open(name, os.O_WRONLY | os.O_CREAT)
        os.write(fd, data)
        if sync: os.fsync(fd)
        os.close(fd)
    assert open(name, "rb").read() == data
`;
  await runOk("python3", ["-c", program], { cwd: mount.path });
  await untilStored(12 * MIB);
  await runOk("rm", ["large", "twice", "small"], { cwd: mount.path });
  await until(() => storedBytes() === 0, "the last chunk to go");
});

test("[SPACE-2] a deleted file stays intact while it is open, and is freed when it is closed", async () => {
  const program = `
import mmap, os, sys
fd = os.open(sys.argv[1], os.O_RDWR | os.O_CREAT)
os.unlink(sys.argv[1])
# The kernel splits a write from unaligned memory, and a deleted file's incomplete last chunk is never uploaded.
data = memoryview(mmap.mmap(-1, 96 << 20))
data[:] = os.urandom(96 << 20)
for i in range(96): os.pwrite(fd, data[i << 20:(i + 1) << 20], i << 20)
print("written", flush=True)
sys.stdin.readline()
os.posix_fadvise(fd, 0, 0, os.POSIX_FADV_DONTNEED)
read = b"".join(os.pread(fd, 1 << 20, i << 20) for i in range(96))
sys.exit(0 if read == data else 1)
`;
  // A small L1, so most of the file exists only on the node.
  const small = await TestMount.mount(node, { args: ["-o", "cache_l1_max=64M"] });
  const writer = Bun.spawn(["python3", "-c", program, join(small.path, "temporary")], { stdin: "pipe", stdout: "pipe", stderr: "inherit" });
  await writer.stdout.getReader().read();
  await until(async () => (await activityOf(small.path)).dirty.bytes === 0, "the background flushes");
  // A file that is deleted later shows that garbage collection has passed over the open one.
  await write("later", 8);
  await runOk("rm", [join(mount.path, "later")]);
  await untilStored(96 * MIB);
  writer.stdin.write("\n");
  writer.stdin.end();
  expect(await writer.exited).toBe(0);
  await untilStored(0);
  await small.unmount();
});

test("[SPACE-3] readers of continuously rewritten files read complete versions, however early chunks are collected", async () => {
  const hasty = await TestNode.start({ args: ["--gc-grace", "10ms"] });
  const [writing, reading] = [await TestMount.mount(hasty), await TestMount.mount(hasty, { args: ["--cache-mode", "bypass"] })];
  // Each version consists of one byte value, so a mix of two versions would show two values.
  const writer = `
import os, sys, time
end = time.monotonic() + ${REWRITE_S}
version = 0
while time.monotonic() < end or not os.path.exists(sys.argv[2]):
    version += 1
    body = os.urandom(4096) + bytes([version % 251]) * (8 << 20)
    with open(sys.argv[1] + ".new", "wb") as f: f.write(body)
    os.rename(sys.argv[1] + ".new", sys.argv[1])
    fd = os.open(sys.argv[1] + ".in-place", os.O_WRONLY | os.O_CREAT)
    os.write(fd, body); os.fsync(fd); os.close(fd)
`;
  const reader = `
import errno, os, sys, time
reads = 0
while not os.path.exists(sys.argv[2]):
    try:
        with open(sys.argv[1], "rb", buffering=0) as f:
            f.read(4096)
            body = b"".join(iter(lambda: f.read(1 << 20), b""))
    except OSError as error:
        # Unlinked by the other mount's rename: T4.
        if error.errno in (errno.ESTALE, errno.ENOENT): time.sleep(0.01); continue
        raise
    assert len(body) == 8 << 20 and body == body[:1] * len(body), (len(body), set(body))
    # Changed in place: parts of several versions, but never an error.
    if os.path.exists(sys.argv[1] + ".in-place"):
        with open(sys.argv[1] + ".in-place", "rb", buffering=0) as f: f.read()
    reads += 1
    if reads == 4: open(sys.argv[3], "w").close()
print(reads)
`;
  const signals = tempDirectory("signals-");
  const [done, enough] = [join(signals, "done"), join(signals, "enough")];
  // The writer continues until the reader has read enough, or has failed.
  const reads = runOk("python3", ["-c", reader, join(reading.path, "file"), done, enough]).finally(() => writeFileSync(enough, ""));
  await runOk("python3", ["-c", writer, join(writing.path, "file"), enough]);
  writeFileSync(done, "");
  expect(Number(await reads)).toBeGreaterThan(3);
  await reading.unmount();
  await writing.unmount();
  await hasty.stop();
});

test("[SPACE-5] kiseki gc reports and frees garbage, on a running node and in a data directory", async () => {
  const args = ["--data-addr", node.addr, "--credentials", await node.credentials("t")];
  const gc = (...more: string[]) => run(KISEKI, ["gc", ...more]);
  expect(await gc(...args)).toMatchObject({ status: 0, stdout: "t: freed 0 chunks (0 B) of 0 chunks (0 B)\n" });
  await write("kept", 8);
  const sum = await runOk("cksum", ["kept"], { cwd: mount.path });
  const before = JSON.parse((await gc(...args, "--json", "--dry-run")).stdout);
  expect(before).toMatchObject({ tenant: "t", dryRun: true, freedChunks: 0, keptChunks: 0 });
  expect(before.bytes).toBeGreaterThan(8 * MIB - 1);
  await mount.unmount();
  expect(await gc("--data-dir", node.dataDir)).toMatchObject({
    status: 1,
    stderr: expect.stringMatching(/^kiseki: [^\n]*in use[^\n]*\n$/),
  });
  await node.stop();
  // An unreferenced chunk, as left by a client that died long ago.
  const id = "ab".repeat(32);
  writeFileSync(join(node.dataDir, "tenants", "t", "chunks", "ab", id), new Uint8Array(1_008));
  expect((await gc("--data-dir", node.dataDir, "--dry-run")).stdout).toMatch(
    /^t: would free 1 chunk \(1000 B\) of \d+ chunks \(8\.0 MiB\)\n$/,
  );
  expect((await gc("--data-dir", node.dataDir)).stdout).toMatch(/^t: freed 1 chunk \(1000 B\) of /);
  expect((await gc("--data-dir", node.dataDir)).stdout).toMatch(/^t: freed 0 chunks \(0 B\) of /);
  await node.restart();
  mount = await TestMount.mount(node);
  expect((await runOk("stat", ["-c", "%s", "kept"], { cwd: mount.path })).trim()).toBe(String(8 * MIB));
  expect(await runOk("cksum", ["kept"], { cwd: mount.path })).toBe(sum);
  await mount.unmount();
});

test("kiseki gc reports invalid arguments", async () => {
  const empty = tempDirectory("no-node-");
  mkdirSync(join(empty, "data"));
  expect(await run(KISEKI, ["gc"])).toMatchObject({
    status: 2,
    stderr: expect.stringMatching(failureText("give --data-dir.*", { hasUsage: true })),
  });
  expect(await run(KISEKI, ["gc", "--data-dir", join(empty, "data")])).toMatchObject({
    status: 1,
    stderr: expect.stringMatching(/^kiseki: [^\n]*not a storage node's data directory\n$/),
  });
});
