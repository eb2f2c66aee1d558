/**
 * The tests that must pass on every kernel. kernel-matrix.ts runs them inside each guest; `bun test ./test/vm/kernel-suite.ts` runs them on
 * the host.
 * Starting a process takes seconds under emulation, so all tests share one node and two mounts.
 */
import { afterAll, beforeAll, describe, expect, setDefaultTimeout, test } from "bun:test";
import { constants } from "node:fs";
import { release } from "node:os";
import { join } from "node:path";
import { CACHED_ON_ONE_MOUNT, CACHED_ON_TWO_MOUNTS } from "../random/cached-operations.ts";
import { MIXED, MIXED_DRIVER, MIXED_QUOTA } from "../random/mixed-operations.ts";
import { MountsModel } from "../random/mounts-model.ts";
import { anyOperation, anyOperationViaMounts, SETUP } from "../random/operations.ts";
import { until } from "../support/deadline.ts";
import { cleanUp, Dialog, KISEKI, runOk, TestMount, TestNode, tempDirectory } from "../support/harness.ts";
import { duringEpochs, untilReadersServe } from "../support/mount/readers.ts";
import { controlOf, poolOf, stage } from "../support/mount/staging.ts";
import { Locker } from "../support/posix/locker.ts";

const REPO = join(import.meta.dir, "../..");
const IS_LONG = process.env.KISEKI_TEST_LONG === "1";
const OPERATIONS = IS_LONG ? 3_000 : 240;
const RACE_ROUNDS = IS_LONG ? 300 : 15;
const KILLS = IS_LONG ? 10 : 2;
const TREE = join(REPO, IS_LONG ? "src" : "src/client/fs/write");
const MOUNT_OPTIONS = { args: ["-o", "allow_other"] };
/** On the guest's clock. */
const TEST_TIMEOUT_MS = 600_000;

setDefaultTimeout(TEST_TIMEOUT_MS);

function isKernelBefore(major: number, minor: number): boolean {
  const [ownMajor = 0, ownMinor = 0] = release().split(".").map(Number);
  return ownMajor < major || (ownMajor === major && ownMinor < minor);
}

let node: TestNode;
let a: TestMount;
let b: TestMount;
beforeAll(async () => {
  node = await TestNode.start();
  a = await TestMount.mount(node, MOUNT_OPTIONS);
  b = await TestMount.mount(node, MOUNT_OPTIONS);
});
afterAll(cleanUp);

/** Runs in mount a, with both mount points in $A and $B. */
const bash = (script: string): Promise<string> =>
  runOk("bash", ["-euo", "pipefail", "-c", `cd "$A"; ${script}`], { env: { A: a.path, B: b.path, TREE } });

const python = (program: string): Promise<string> => runOk("python3", ["-c", program, a.path, b.path]);

test("quick start: a copied tree has the same types, modes, sizes and checksums after a remount", async () => {
  const describeTree = `{ find . -type d -printf '%y %m %p\\n' -o -printf '%y %m %s %l %p\\n'; find . -type f -exec sha256sum {} +; } | sort`;
  await bash(`cp -a "$TREE" tree; seq 1000000 >numbers`);
  await a.unmount();
  a = await TestMount.mount(node, { ...MOUNT_OPTIONS, path: a.path });
  expect(await bash(`cd tree; ${describeTree}`)).toBe(await bash(`cd "$TREE"; ${describeTree}`));
  expect(await bash("seq 1000000 | cmp - numbers")).toBe("");
});

describe("page cache", () => {
  test("a cached file shows an append", async () => {
    expect(await bash("echo one >appended; cat appended; echo two >>appended; cat appended")).toBe("one\none\ntwo\n");
  });

  test("a cached file shows an overwrite through an O_RDWR descriptor", async () => {
    const script = "echo 0123456789 >overwritten; cat overwritten; printf XX 1<>overwritten; cat overwritten";
    expect(await bash(script)).toBe("0123456789\nXX23456789\n");
  });

  test("getcwd() works after another mount creates a sibling of the working directory", async () => {
    // Not pwd(1): it hides the failure by walking up the tree.
    const script = `mkdir first; cd first; mkdir "$B/second"; python3 -c 'import os; print(os.getcwd())'`;
    expect(await bash(script)).toBe(`${a.path}/first\n`);
  });

  test("two mounts take turns at a mapped counter without msync", async () => {
    const program = `
import mmap, os, sys
with open(sys.argv[1] + "/counter", "wb") as file: file.write(bytes(30_000))
files = [os.open(mount + "/counter", os.O_RDWR) for mount in sys.argv[1:]]
mappings = [mmap.mmap(file, 0) for file in files]
for turn in range(20): mappings[turn % 2][20_000] += 1
print(os.pread(files[0], 1, 20_000)[0])`;
    expect(await python(program)).toBe("20\n");
  });

  test("SQLite works in WAL mode, with a second connection that reads", async () => {
    const program = `
import sqlite3, sys
writer, reader = (sqlite3.connect(sys.argv[1] + "/wal.db", isolation_level=None) for _ in range(2))
print(writer.execute("pragma journal_mode=wal").fetchone()[0])
writer.execute("create table t(x)")
for x in (1, 2, 3):
    writer.execute("insert into t values (?)", (x,))
    print(reader.execute("select sum(x) from t").fetchone()[0])
print(reader.execute("pragma integrity_check").fetchone()[0])`;
    expect(await python(program)).toBe("wal\n1\n3\n6\nok\n");
  });

  test("an O_DIRECT read bypasses the client's caches (W7)", async () => {
    const bypasses = async () => (await controlOf(poolOf(a)).stats()).reads.bypasses;
    await bash("seq 200000 >direct; sync direct; cat direct >/dev/null");
    const before = await bypasses();
    await bash("dd if=direct iflag=direct bs=4M status=none | cmp - <(seq 200000)");
    expect(await bypasses()).toBeGreaterThan(before);
  });
});

describe("random operations behave as on ext4", () => {
  const size = { suite: "test/vm/linux", operations: OPERATIONS, sequenceMax: 100, shrinks: false };
  const FALLOC_FL_ZERO_RANGE = 0x10;
  const PUNCH_HOLE_KEEP_SIZE = 3;
  // FUSE passes that mode on since Linux 5.14.
  const supported = anyOperation.filter(
    (step) => !(isKernelBefore(5, 14) && step.do === "fallocate" && (Number(step.args[1]) & FALLOC_FL_ZERO_RANGE) !== 0),
  );

  test.each([
    ["on one mount", 1, { setup: SETUP, anyOperation: supported }],
    ["on two mounts", 2, { anyOperation: anyOperationViaMounts }],
    ["on one mount, with readers that hold cached pages and mappings", 1, CACHED_ON_ONE_MOUNT],
    ["on two mounts, with readers that hold cached pages and mappings", 2, CACHED_ON_TWO_MOUNTS],
  ] as const)("%s", async (_, mounts, operations) => {
    const model = new MountsModel([a.path, b.path].slice(0, mounts));
    try {
      await model.checkRandom({ ...size, ...operations });
    } finally {
      await model.end();
    }
  });

  test("[ATTR-4] a user's hole beyond the end of a file clears its set-id bits", async () => {
    const model = new MountsModel([a.path]);
    const operations = [
      { do: "open", args: [0, "f", constants.O_RDWR | constants.O_CREAT, 0o6777] },
      { do: "fallocate", args: [0, PUNCH_HOLE_KEEP_SIZE, 4_096, 1], as: 1000 },
    ];
    await model.check(operations).finally(() => model.end());
  });
});

test.each(["same-pages", "follower", "writer-beside-reader"])("[SHARE-3, SHARE-12] POSIX order holds without a stall: %s", async (race) => {
  await runOk("python3", [join(REPO, "test/consistency/order_races.py"), race, String(RACE_ROUNDS), a.path, b.path], {
    timeoutMs: TEST_TIMEOUT_MS,
  });
  expect(node.log() + a.log() + b.log()).not.toMatch(/cut off a client|does not take notifications/);
});

/** A process on each mount, with the same file open as f. */
async function lockers(name: string): Promise<[Locker, Locker]> {
  const [onA, onB] = [new Locker(), new Locker()];
  expect(await onA.do(`open f ${join(a.path, name)} O_RDWR`)).toBe("ok");
  expect(await onB.do(`open f ${join(b.path, name)} O_RDWR`)).toBe("ok");
  return [onA, onB];
}

test("flock and fcntl locks exclude the other mount, carry the data with them, and end with their process", async () => {
  const [onA, onB] = await lockers("locked");
  expect(await onB.do("read f")).toBe("nothing");
  expect(await onA.all("flock f ex", "range f ex 0 100", "write f first")).toEqual(["ok", "ok", "5"]);
  expect(await onB.all("flock f sh", "range f sh 99 1", "range f ex 100 1", "who f 0 1")).toEqual([
    "EAGAIN",
    "EAGAIN",
    "ok",
    "ex 0 100 pid 0",
  ]);
  expect(await onB.all("alarm 0.2", "flock f ex wait")).toEqual(["ok", "EINTR"]);
  const waiting = onB.do("flock f ex wait");
  expect(await onA.do("flock f un")).toBe("ok");
  expect([await waiting, await onB.do("read f")]).toEqual(["ok", "first"]);
  await onA.kill();
  expect(await onB.do("range f ex 0 0 wait")).toBe("ok");
  expect(await onB.end()).toBe("");
});

test("a staged dataset stays a snapshot until it is released", async () => {
  await bash(`mkdir "$B/dataset"; seq 300000 >"$B/dataset/large"; echo old >"$B/dataset/small"`);
  await runOk(KISEKI, ["stage", "--dataset", "/dataset", "--cache-dir", a.cacheDir]);
  await bash(`echo new >"$B/dataset/small"`);
  expect(await bash("seq 300000 | cmp - dataset/large; cat dataset/small")).toBe("old\n");
  await runOk(KISEKI, ["stage", "--release", "/dataset", "--cache-dir", a.cacheDir]);
  expect(await bash("cat dataset/small")).toBe("new\n");
});

test("[STAGE-11] reader threads serve a snapshot through a live upgrade and a wipe, and no call hangs after a crash", async () => {
  const original = tempDirectory("pictures-");
  await bash(`seq 100000 | split -b 110000 - ${original}/; cp -r ${original} pictures`);
  await runOk(KISEKI, ["snapshot", "create", a.path, "pictures"]);
  await using mount = await TestMount.mount(node, { args: ["-o", "snapshot=pictures,reader_threads=2"] });
  const copy = join(mount.path, "pictures");
  await stage(poolOf(mount), "/pictures");
  const upgradeAndWipe = async (): Promise<void> => {
    await untilReadersServe(mount);
    await runOk(KISEKI, ["mount", "--replace", mount.path]);
    await untilReadersServe(mount);
    await controlOf(poolOf(mount)).wipe();
  };
  // Under emulation, sharing the CPU equally with the epochs would take minutes.
  await duringEpochs(original, copy, upgradeAndWipe, "--nice");
  await stage(poolOf(mount), "/pictures");
  const crash = (): Promise<unknown> => untilReadersServe(mount).then(() => process.kill(mount.pid, "SIGKILL"));
  await duringEpochs(original, copy, crash, "--nice", ...(isKernelBefore(6, 9) ? ["--tolerate-eio"] : []));
  await mount.unmount();
  // The snapshot would count against the quota of a later test.
  await runOk(KISEKI, ["snapshot", "delete", a.path, "pictures"]);
});

/** Runs `disturb` while a write is buffered and workload.py runs on mount a. Returns how many of its calls failed. */
async function underLoad(name: string, workloadArgs: string[], disturb: () => Promise<void>): Promise<number> {
  const writer = new Locker();
  const workload = new Dialog("python3", [join(import.meta.dir, "workload.py"), join(a.path, name), ...workloadArgs]);
  expect(await workload.line()).toBe("ready");
  expect(await writer.all(`open f ${join(a.path, name)} O_RDWR`, "write f buffered")).toEqual(["ok", "8"]);
  await disturb();
  let errors: string | undefined;
  workload.end().then((text) => (errors = text));
  await until(() => errors !== undefined, "the workload to end: one of its calls got no reply");
  expect(errors).toBe("");
  expect(await writer.all("read f", "close f")).toEqual(["buffered", "ok"]);
  expect(await writer.end()).toBe("");
  expect(await bash(`for file in ${name}-*; do cmp "$file" "$B/$file"; done; cat "$B/${name}"`)).toBe("buffered");
  return Number(await workload.line());
}

async function untilEachThreadWrites(name: string): Promise<void> {
  const checksums = async (): Promise<string[]> => (await bash(`cksum ${name}-*`)).trim().split("\n");
  const before = await checksums();
  await until(async () => (await checksums()).every((line) => !before.includes(line)), "a write of each of the workload's threads");
}

test("mount --replace: no call fails, and open files and buffered writes survive", async () => {
  const before = a.pid;
  expect(await underLoad("replaced", [], async () => void (await runOk(KISEKI, ["mount", "--replace", a.path])))).toBe(0);
  expect(a.pid).not.toBe(before);
});

test("kill -9 of the mount process: open files, locks and buffered writes survive, and no call hangs (Z1)", async () => {
  const [onA, onB] = await lockers("held");
  expect(await onA.do("flock f ex")).toBe("ok");
  // Without FUSE_NOTIFY_RESEND the calls in flight fail with EIO.
  const failures = await underLoad("killed", isKernelBefore(6, 9) ? ["--tolerate-eio"] : [], async () => {
    for (let kill = 0; kill < KILLS; kill++) {
      // A call that is in flight at three kills in a row counts as their cause (CRASH-3).
      if (kill > 0 && kill % 2 === 0) await untilEachThreadWrites("killed");
      const killed = a.pid;
      process.kill(killed, "SIGKILL");
      await until(() => ![killed, a.supervisorPid].includes(a.pid), "the next mount process");
      await runOk("stat", ["--file-system", a.path]);
    }
  });
  // Each of the workload's three threads has one call in flight at most.
  expect(failures).toBeLessThanOrEqual(3 * KILLS);
  expect([await onB.do("flock f ex"), await onA.do("flock f un"), await onB.do("flock f ex")]).toEqual(["EAGAIN", "ok", "ok"]);
  expect([await onA.end(), await onB.end()]).toEqual(["", ""]);
});

// It comes late, because the mounts keep the quota for some seconds.
test("mappings, asynchronous I/O and refused writes on two mounts behave as on ext4", async () => {
  await runOk(KISEKI, ["tenant", "limit", "t", "--bytes", MIXED_QUOTA, "--data-addr", node.addr, "--ca", `${node.dataDir}/pki`]);
  const model = new MountsModel([a.path, b.path], MIXED_DRIVER);
  await model.checkRandom({ suite: "test/vm/linux", operations: OPERATIONS / 2, sequenceMax: 60, shrinks: false, ...MIXED });
  await model.end();
});

test("both mounts unmount, and the node's data is consistent", async () => {
  await a.unmount();
  await b.unmount();
  expect(await node.stopAndVerify()).toMatchObject({ status: 0 });
});
