/** Why a job hangs: the waiting calls in kiseki status and kiseki profile. */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { existsSync } from "node:fs";
import { hostname } from "node:os";
import { join } from "node:path";
import type { BlockedCall } from "#client/control/blocked-calls.ts";
import { kiseki, mountArguments } from "../support/cli.ts";
import { until } from "../support/deadline.ts";
import { cleanUp, KISEKI, runOk, type TestMount, TestNode, tempDirectory } from "../support/harness.ts";
import { ALICE, BOB, mountForUsers, runOkAs, type TestUser } from "../support/posix/users.ts";
import { chunkOfKey } from "../support/stores/memory-bucket.ts";
import { SCRIPTED_KEYS, ScriptedS3 } from "../support/stores/scripted-s3.ts";
import { background, mountJob, objectsOf } from "./jobs.ts";

const LOCK =
  "import fcntl, sys, time\nf = open(sys.argv[2], 'r+'); getattr(fcntl, sys.argv[1])(f, fcntl.LOCK_EX); open(sys.argv[3], 'w'); time.sleep(999)";
const JOB = { label: "alice:job-17", host: hostname() };

const s3 = new ScriptedS3();
let node: TestNode;
let job: TestMount;
/** It has the tenant's own credentials, and admits all users. */
let shared: TestMount;

beforeAll(async () => {
  node = await TestNode.start({ args: s3.args, env: SCRIPTED_KEYS });
  job = await mountJob(node, JOB.label);
  shared = await mountForUsers(node, "allow_other");
  await runOk("sh", ["-ec", "mkdir -m 700 private; touch a b c; chmod 666 a b c"], { cwd: shared.path });
});
afterAll(async () => {
  await cleanUp();
  s3[Symbol.dispose]();
});

async function holding(call: string, path: string): Promise<Bun.Subprocess> {
  const held = join(tempDirectory(), "held");
  const holder = background("python3", "-c", LOCK, call, path, held);
  await until(() => existsSync(held));
  return holder;
}

async function callsOf({ path }: TestMount): Promise<BlockedCall[]> {
  return JSON.parse((await kiseki(["status", path, "--json"])).stdout).waitingCalls;
}

async function untilWaiting(mount: TestMount, { pid }: Bun.Subprocess, waitsFor: string): Promise<BlockedCall> {
  let found: BlockedCall | undefined;
  await until(async () => {
    found = (await callsOf(mount)).find((call) => call.pid === pid && call.waitsFor === waitsFor);
    return found !== undefined;
  });
  return found;
}

test("[WAIT-1, WAIT-2] a wait for a lock shows with its process, file and holder", async () => {
  await using holder = await holding("lockf", join(job.path, "a"));
  await using remote = background("python3", "-c", LOCK, "lockf", join(shared.path, "a"), "/dev/null");
  await using local = background("python3", "-c", LOCK, "lockf", join(job.path, "a"), "/dev/null");
  const call = await untilWaiting(shared, remote, "lock");
  expect(call).toMatchObject({ command: "python3", operation: "setlk", path: "/a", holder: JOB, holderPid: null });
  expect(await untilWaiting(job, local, "lock")).toMatchObject({ holder: null, holderPid: holder.pid });
  // This makes the waiting mount drop the directory's cached names.
  await runOk("sh", ["-ec", "touch unrelated; sync ."], { cwd: job.path });
  const line = new RegExp(`^${remote.pid} python3 +setlk +/a .* a lock of ${JOB.label} on ${JOB.host}$`, "m");
  expect(await runOk(KISEKI, ["status", shared.path])).toMatch(line);
  expect(await runOk(KISEKI, ["profile", shared.path, "--interval", "0.1"])).toMatch(line);
  const lockWaits = async () =>
    (await objectsOf("clients", ...(await mountArguments(node)), "--interval", "0.1")).flatMap((client) => client.lockWaits);
  expect(await lockWaits()).toMatchObject([{ namespace: "default", ino: call.ino, holder: JOB }]);
  remote.kill();
  await until(async () => (await lockWaits()).length === 0);
  expect(await callsOf(shared)).toEqual([]);
});

test("[WAIT-2] a grant does not learn the holder", async () => {
  await using _ = await holding("flock", join(shared.path, "b"));
  await using waiter = background("flock", join(job.path, "b"), "true");
  expect(await untilWaiting(job, waiter, "lock")).toMatchObject({ operation: "flock", path: "/b", holder: null });
});

test("[WAIT-2] a user of a shared mount sees only their own calls, and no name in a directory that is closed to them", async () => {
  await using _ = await holding("flock", join(job.path, "c"));
  await using waiter = background(
    "setpriv",
    `--reuid=${ALICE.uid}`,
    `--regid=${ALICE.uid}`,
    "--clear-groups",
    "flock",
    join(shared.path, "c"),
    "true",
  );
  await untilWaiting(shared, waiter, "lock");
  const seenBy = async (user: TestUser) => JSON.parse(await runOkAs(user, shared.path, "kiseki status . --json"));
  expect((await seenBy(ALICE)).waitingCalls).toMatchObject([{ pid: waiter.pid, path: "/c", holder: null }]);
  expect(await seenBy(BOB)).toMatchObject({ waitingCalls: [], omittedCalls: 0 });
  await runOk("mv", ["c", "private/secret"], { cwd: shared.path });
  expect((await seenBy(ALICE)).waitingCalls).toMatchObject([{ pid: waiter.pid, path: null }]);
  expect(await callsOf(shared)).toMatchObject([{ path: "/private/secret" }]);
});

test("[WAIT-1] reads and writes wait for the store, and another mount for the recall of those writes", async () => {
  const write = (path: string) => background("dd", "if=/dev/urandom", `of=${path}`, "bs=1M", "count=1", "conv=fsync", "status=none");
  await write(join(job.path, "old")).exited;
  const outage = Promise.withResolvers<void>();
  s3.rule = (request) =>
    chunkOfKey(request.keys[0] ?? "") === undefined ? undefined : outage.promise.then(() => s3.bucket.execute(request));
  const [reader, writer] = [background("md5sum", join(shared.path, "old")), write(join(job.path, "new"))];
  try {
    expect(await untilWaiting(shared, reader, "store")).toMatchObject({ path: "/old" });
    expect(await untilWaiting(job, writer, "store")).toMatchObject({ operation: "fsync", path: "/new" });
    const second = background("md5sum", join(shared.path, "new"));
    expect(await untilWaiting(shared, second, "recall")).toMatchObject({ path: "/new", holder: JOB });
  } finally {
    outage.resolve();
  }
  expect(await Promise.all([reader.exited, writer.exited])).toEqual([0, 0]);
});

test("[WAIT-1] a call waits for a node that is down", async () => {
  await node.stop();
  await using waiter = background("mkdir", join(job.path, "results"));
  expect(await untilWaiting(job, waiter, "node")).toMatchObject({ command: "mkdir" });
});
