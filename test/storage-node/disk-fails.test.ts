/**
 * The storage node's disk fails with EIO while processes write, and recovers after a power loss. Fsynced data survives, because the node
 * never acknowledges a write that the disk has failed.
 * The kernel reports such a failure only once, drops the unwritten pages, and lets the next fdatasync(2) succeed.
 */
import { afterEach, beforeEach, expect, test } from "bun:test";
import { readdirSync, statSync } from "node:fs";
import { join } from "node:path";
import { type Appended, expectIntact, Writers } from "../random/writers.ts";
import { until } from "../support/deadline.ts";
import { freePort } from "../support/free-port.ts";
import { cleanUp, KISEKI, run, runOk, TestMount, TestNode } from "../support/harness.ts";
import { sampleOf, scrape } from "../support/monitoring/metrics.ts";
import { type DiskRange, FailingDisk } from "../support/node/disk.ts";

afterEach(cleanUp);

const DISK = "192M";
const WRITERS = 3;
const LARGE_MIB = 8;
const BEFORE_S = 0.5;
const FAULT_S = 1.5;
/** The node retries every second. */
const AFTER_S = 2;
/** A restarted node waits for the leases of its previous run to expire. */
const AFTER_RESTART_S = 8;
const REST_MS = 700;
const EIO = /^(write|fsync|close|open) EIO$/;

let disk: FailingDisk;
let node: TestNode;
let metricsPort: number;
let writers: Writers;
/** By writer: how many records of its log were fsynced. */
let synced: number[];

// Each test gets a healthy disk, regardless of the previous test's result.
beforeEach(async () => {
  synced = Array.from({ length: WRITERS }, () => 0);
  disk = await FailingDisk.create(DISK);
  metricsPort = await freePort();
  node = await TestNode.start({ dataDir: join(disk.path, "data"), args: ["--http", `127.0.0.1:${metricsPort}`] });
  await node.credentials("t");
  await runOk("sync", ["-f", disk.path]);
  writers = await Writers.start(WRITERS);
});

async function append(mount: TestMount, seconds: number): Promise<Appended[]> {
  const appended = await writers.appendLogs(mount, seconds);
  for (const [i, one] of appended.entries()) synced[i] = Math.max(synced[i] ?? 0, one.synced);
  return appended;
}

/** Every log has records that were fsynced, however slow the machine is. */
async function appendFirst(mount: TestMount): Promise<void> {
  do await append(mount, BEFORE_S);
  while (synced.includes(0));
}

/** The disk ranges of the node's chunks, or of all its other files (journals and databases). */
async function rangesOf(what: "chunks" | "records"): Promise<DiskRange[]> {
  const files = readdirSync(node.dataDir, { recursive: true, withFileTypes: true })
    .filter((entry) => entry.isFile() && /^[0-9a-f]{64}$/.test(entry.name) === (what === "chunks"))
    .map(({ parentPath, name }) => join(parentPath, name));
  return (await Promise.all(files.map((file) => disk.rangesOf(file)))).flat();
}

async function expectAllSynced(): Promise<void> {
  const mount = await TestMount.mount(node);
  await writers.expectLogs(mount, synced);
  await mount.unmount();
}

/** Cuts the power while client and node write, and restores it with a healthy disk. */
async function losePower(mount: TestMount): Promise<void> {
  await disk.losePower(async () => {
    await mount.kill();
    await node.kill();
  });
  await node.restart();
}

test("[WRITE-5] a disk that fails every write: writers fail, umount works, the node exits, and fsynced data is there after a repair", async () => {
  const mount = await TestMount.mount(node);
  await appendFirst(mount);
  const logged = node.log().length;
  disk.fail("writes");
  const during = await append(mount, FAULT_S);
  for (const { failures } of during) expect(failures).not.toEqual([]);
  const outcomes = [...during.flatMap(({ failures }) => failures), ...(await writers.writeLarge(mount, LARGE_MIB))];
  for (const outcome of outcomes) expect(outcome).toMatch(/^(write|fsync|close|open) (EIO|ENOSPC|EROFS)$/);
  await writers.expectNobodyStuck(mount.pid, node.pid);
  await runOk("umount", [mount.path]);
  await node.stop();
  const log = node.log().slice(logged);
  expect(log).toContain("I/O error on the data directory");
  // The output has only log lines, and no uncaught exception.
  for (const line of log.trim().split("\n")) expect(JSON.parse(line)).toHaveProperty("msg");
  await disk.repair();
  await node.restart();
  await expectAllSynced();
});

test("[TRUST-5] a mount whose last flush waits for a node that has lost changes stores no zeros", async () => {
  const mount = await TestMount.mount(node);
  await appendFirst(mount);
  disk.fail("writes");
  // The node applies these records, but they never become durable.
  await append(mount, BEFORE_S);
  // A failed commit of its journal makes ext4 read-only, so the next appends stay in the mount.
  await run("sync", ["-f", disk.path]);
  await run("bash", ["-c", 'for log in "$0"/log-*; do printf %1000s >> "$log"; done', mount.path]);
  await node.stop();
  await runOk("umount", [mount.path]);
  await disk.repair();
  await node.restart();
  await until(() => !mount.isRunning, "the mount to end its last flush");
  expect(mount.log()).toContain("has lost changes of this file");
  await expectAllSynced();
});

test("[WRITE-4] a disk that fails writes to the journal and the database: fsync fails, and acknowledged data survives", async () => {
  const mount = await TestMount.mount(node);
  await appendFirst(mount);
  // Free blocks fail too, because the node moves a file to new blocks after a failed sync.
  disk.fail("writes", [...(await rangesOf("records")), ...(await disk.freeRanges())]);
  for (const { failures } of await append(mount, FAULT_S)) {
    expect(failures).not.toEqual([]);
    for (const failure of failures) expect(failure).toMatch(EIO);
  }
  await writers.expectNobodyStuck(mount.pid, node.pid);
  await losePower(mount);
  await expectAllSynced();
});

test("[WRITE-4] after the disk recovers writers continue, at the latest after a node restart, and fsynced data survives a power failure", async () => {
  const mount = await TestMount.mount(node);
  await appendFirst(mount);
  disk.fail("writes", await rangesOf("records"));
  await append(mount, FAULT_S);
  disk.heal();
  let after = await append(mount, AFTER_S);
  if (after.some(({ syncs }) => syncs === 0)) {
    // The kernel may have dropped the pages that it could not write. The node detects this, and must then be restarted.
    console.log("the node had to be started again");
    expect(after.flatMap(({ failures }) => failures).every((failure) => EIO.test(failure))).toBe(true);
    await node.restart("SIGKILL");
    after = await append(mount, AFTER_RESTART_S);
  }
  expect({ after, allGoOn: after.every(({ syncs }) => syncs > 0) }).toEqual({ after, allGoOn: true });
  expect(await writers.writeLarge(mount, LARGE_MIB)).toEqual(synced.map(() => null));
  await losePower(mount);
  await expectAllSynced();
});

test("a failed background checkpoint loses nothing, although the node keeps writing until a power failure", async () => {
  const mount = await TestMount.mount(node);
  await appendFirst(mount);
  const [database = ""] = new Bun.Glob("**/default/*.db").scanSync({ cwd: node.dataDir, absolute: true });
  /** A node checkpoints after a short idle period. */
  const appendUntilCheckpoint = async (): Promise<void> => {
    for (const { mtimeMs } = statSync(database); statSync(database).mtimeMs === mtimeMs; await Bun.sleep(REST_MS))
      await append(mount, BEFORE_S);
  };
  await appendUntilCheckpoint();
  disk.fail("writes", await disk.rangesOf(database));
  await appendUntilCheckpoint();
  // The database's time changes with a checkpoint's first write, but only its later sync meets the disk.
  await until(async () => {
    await append(mount, BEFORE_S);
    const hasFailed = (sampleOf(await scrape(metricsPort), "kiseki_node_sync_failures_total") ?? 0) > 0;
    if (!hasFailed) await Bun.sleep(REST_MS);
    return hasFailed;
  }, "the node to count the failed sync");
  disk.heal();
  await appendUntilCheckpoint();
  expect((await append(mount, AFTER_S)).flatMap(({ failures }) => failures)).toEqual([]);
  await losePower(mount);
  await expectAllSynced();
});

test("an unreadable chunk gives EIO, verify names it, and it is readable when the disk recovers", async () => {
  const writing = await TestMount.mount(node);
  expect(await writers.writeLarge(writing, LARGE_MIB)).toEqual(synced.map(() => null));
  await writing.unmount();
  // So that nothing is in the page cache.
  await node.stop();
  await disk.repair();
  await node.restart();
  disk.fail("reads", await rangesOf("chunks"));
  const mount = await TestMount.mount(node);
  const { status, stderr } = await run("cat", [join(mount.path, "large-0")]);
  expect({ status, stderr }).toEqual({ status: 1, stderr: expect.stringContaining("Input/output error") });
  await runOk("ls", ["-l", mount.path]);
  await mount.unmount();
  disk.heal();
  const healed = await TestMount.mount(node);
  await writers.expectLarge(healed, LARGE_MIB);
  await healed.unmount();
  await expectIntact(node);
  await disk.repair();
  disk.fail("reads", (await rangesOf("chunks")).slice(0, 1));
  const verified = await run(KISEKI, ["serve", "--verify", "--data-dir", node.dataDir]);
  expect(verified).toMatchObject({
    status: 1,
    stdout: expect.stringMatching(/^tenant t: cannot read chunk [0-9a-f]{64}: EIO.*\nkiseki: .* 1 damages/),
  });
  disk.heal();
  await expectIntact(node);
});
