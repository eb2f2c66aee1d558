/** flock(2) and fcntl(2) locks between processes on two mounts. */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { until } from "../support/deadline.ts";
import { cleanUp, runOk, TestMount, TestNode } from "../support/harness.ts";
import { Locker } from "../support/posix/locker.ts";

let node: TestNode;
let here: TestMount;
let there: TestMount;
beforeAll(async () => {
  node = await TestNode.start();
  [here, there] = await Promise.all([TestMount.mount(node), TestMount.mount(node)]);
});
afterAll(cleanUp);

let files = 0;

/** Two processes that have one file open as `f`, by default on different mounts. */
async function pair(flags = "O_RDWR", [one, two] = [here, there]): Promise<[Locker, Locker, string]> {
  const name = `file-${files++}`;
  const [a, b] = [new Locker(), new Locker()];
  expect(await a.do(`open f ${join(one.path, name)} O_RDWR`)).toBe("ok");
  expect(await b.do(`open f ${join(two.path, name)} ${flags}`)).toBe("ok");
  return [a, b, name];
}

async function ended(...lockers: Locker[]): Promise<void> {
  for (const locker of lockers) expect(await locker.end()).toBe("");
}

/** Waits until the kernel has queued a request of this process for its mount. */
function untilBlocked(pid: number): Promise<void> {
  return until(() => readFileSync(`/proc/${pid}/wchan`, "utf8").includes("request_wait_answer"), "the process to wait for its mount");
}

test("[SHARE-5] flock: both mounts share a lock, one holds it exclusively, and a sole holder upgrades it", async () => {
  const [a, b] = await pair();
  expect(await a.do("flock f ex")).toBe("ok");
  expect(await b.all("flock f ex", "flock f sh")).toEqual(["EAGAIN", "EAGAIN"]);
  expect(await a.do("flock f sh")).toBe("ok");
  expect(await b.all("flock f sh", "flock f ex")).toEqual(["ok", "EAGAIN"]);
  expect(await a.all("flock f ex", "flock f un")).toEqual(["ok", "ok"]);
  expect(await b.do("flock f ex")).toBe("ok");
  // The two kinds of locks are independent, as on Linux.
  expect(await a.do("range f ex 0 0")).toBe("ok");
  await ended(a, b);
});

test("[SHARE-5] fcntl: ranges up to the maximum file size; F_GETLK reports the conflicting lock, and its pid on the same mount", async () => {
  const [a, b, name] = await pair();
  expect(await a.all("range f ex 0 100", "range f sh 200 100", "range f ex 9223372036854775800 0")).toEqual(["ok", "ok", "ok"]);
  expect(await b.all("range f ex 99 1", "range f sh 99 1", "range f sh 250 10", "range f ex 100 100")).toEqual([
    "EAGAIN",
    "EAGAIN",
    "ok",
    "ok",
  ]);
  expect(await b.all("who f 0 0", "who f 210 10", "who f 300 10", "range f ex 9223372036854775806 1")).toEqual([
    "ex 0 100 pid 0",
    "sh 200 100 pid 0",
    "nobody",
    "EAGAIN",
  ]);
  const neighbour = new Locker();
  await neighbour.do(`open f ${join(here.path, name)} O_RDWR`);
  expect(await neighbour.do("who f 50 10")).toBe(`ex 0 100 pid ${await a.do("pid")}`);
  // Unlocking the middle leaves two locks.
  expect(await a.do("range f un 40 20")).toBe("ok");
  expect(await b.all("range f ex 40 20", "range f ex 39 1", "range f ex 60 1")).toEqual(["ok", "EAGAIN", "EAGAIN"]);
  await ended(a, b, neighbour);
});

test("[SHARE-5] a waiter gets the lock after an unlock, a close, or kill -9 of the holder", async () => {
  for (const lock of ["flock f ex", "range f ex 0 0", "range f ex 0 0 ofd"]) {
    const [a, b] = await pair();
    expect(await a.do(lock)).toBe("ok");
    const waits = b.do(`${lock} wait`);
    expect(await Promise.race([waits, Bun.sleep(200)])).toBeUndefined();
    await a.do(lock.replace("ex", "un"));
    expect(await waits).toBe("ok");
    const again = a.do(`${lock} wait`);
    await b.do("close f");
    expect(await again).toBe("ok");
    const third = new Locker();
    await third.do(`open f ${join(there.path, `file-${files - 1}`)} O_RDWR`);
    const last = third.do(`${lock} wait`);
    await a.kill();
    expect(await last).toBe("ok");
    await ended(b, third);
  }
});

test("[LOCK-1] closing any descriptor of a file releases the process's fcntl locks, and no others", async () => {
  const [a, b, name] = await pair();
  await a.all("flock f ex", "range f ex 0 10");
  expect(await b.all("range f ex 0 10", "flock f ex")).toEqual(["EAGAIN", "EAGAIN"]);
  expect(await a.all(`open again ${join(here.path, name)} O_RDONLY`, "close again")).toEqual(["ok", "ok"]);
  expect(await b.all("range f ex 0 10", "flock f ex")).toEqual(["ok", "EAGAIN"]);
  await ended(a, b);
});

test("[SHARE-5] a signal ends a wait with EINTR, and a waiter can be killed; the holder keeps the lock", async () => {
  for (const lock of ["flock f ex", "range f ex 0 0"]) {
    const [a, b] = await pair();
    await a.do(lock);
    await b.do("alarm 0.3");
    expect(await b.do(`${lock} wait`)).toBe("EINTR");
    expect(await b.do(lock)).toBe("EAGAIN");
    const pid = Number(await b.do("pid"));
    const waits = b.do(`${lock} wait`);
    await untilBlocked(pid);
    process.kill(pid, "SIGKILL");
    expect(await waits).toBe("the program has ended");
    await b.end();
    const c = new Locker();
    await c.do(`open f ${join(there.path, `file-${files - 1}`)} O_RDWR`);
    expect(await c.do(lock)).toBe("EAGAIN");
    await a.do(lock.replace("ex", "un"));
    expect(await c.do(lock)).toBe("ok");
    await ended(a, c);
  }
});

test("[SHARE-5] a deadlock across two mounts gives the second waiter EDEADLK", async () => {
  const [a, b, name] = await pair();
  const pid = Number(await a.do("pid"));
  expect(await a.do("range f ex 0 1")).toBe("ok");
  expect(await b.do("range f ex 1 1")).toBe("ok");
  const waits = a.do("range f ex 1 1 wait");
  await untilBlocked(pid);
  // A mount handles the lock calls on a file in order, so this reply proves that the node knows the waiter.
  const neighbour = new Locker();
  expect(await neighbour.all(`open f ${join(here.path, name)} O_RDWR`, "who f 1 1")).toEqual(["ok", "ex 1 1 pid 0"]);
  expect(Bun.peek.status(waits)).toBe("pending");
  expect(await b.do("range f ex 0 1 wait")).toBe("EDEADLK");
  await b.do("range f un 1 1");
  expect(await waits).toBe("ok");
  await ended(a, b, neighbour);
});

test("[SHARE-7] the next holder of a lock reads the writes made before its release", async () => {
  const [a, b] = await pair("O_RDONLY");
  for (const lock of ["flock f", "range f"]) {
    const [ex, sh, un] =
      lock === "flock f" ? ["flock f ex", "flock f sh", "flock f un"] : ["range f ex 0 0", "range f sh 0 0", "range f un 0 0"];
    for (let i = 0; i < 20; i++) {
      const text = `${lock.slice(0, 5)}-${i}-${"x".repeat(i)}`;
      expect(await a.all(`${ex} wait`, `write f ${text}`, i % 2 === 0 ? un : sh)).toEqual(["ok", `${text.length}`, "ok"]);
      expect((await b.all(`${sh} wait`, "read f", un))[1]).toStartWith(text);
      await a.do(un);
    }
  }
  await ended(a, b);
});

/** Repeatedly increments the number in a file, under a lock. */
const COUNTER = `
import fcntl, os, sys
path, how, times = sys.argv[1], sys.argv[2], int(sys.argv[3])
for i in range(times):
    fd = os.open(path, os.O_RDWR)
    (fcntl.flock if how == "flock" else fcntl.lockf)(fd, fcntl.LOCK_EX)
    number = int(os.pread(fd, 100, 0) or b"0") + 1
    os.pwrite(fd, b"%d" % number, 0)
    if i % 2: (fcntl.flock if how == "flock" else fcntl.lockf)(fd, fcntl.LOCK_UN)
    os.close(fd)
`;

test("[SHARE-7] six processes on two mounts increment a counter under a lock, and lose no increment", async () => {
  for (const how of ["flock", "lockf"]) {
    await runOk("sh", ["-c", 'printf 0 > "$1"', "sh", join(here.path, how)]);
    const where = [here, there, here, there, here, there];
    await Promise.all(where.map(({ path }) => runOk("python3", ["-c", COUNTER, join(path, how), how, "25"], { timeoutMs: 100_000 })));
    for (const { path } of [here, there]) expect(await runOk("cat", [join(path, how)])).toBe("150");
  }
});

test("[SHARE-5] local_lock: the named lock types apply within one mount only", async () => {
  for (const [word, flock, range] of [
    ["flock", "ok", "EAGAIN"],
    ["posix", "EAGAIN", "ok"],
    ["all", "ok", "ok"],
  ]) {
    await using alone = await TestMount.mount(node, { args: ["-o", `local_lock=${word}`] });
    const [a, b, name] = await pair("O_RDWR", [here, alone]);
    expect(await a.all("flock f ex", "range f ex 0 10")).toEqual(["ok", "ok"]);
    expect(await b.all("flock f ex", "range f ex 0 10")).toEqual([flock as string, range as string]);
    const neighbour = new Locker();
    await neighbour.do(`open f ${join(alone.path, name)} O_RDWR`);
    expect(await neighbour.all("flock f ex", "range f ex 0 10")).toEqual(["EAGAIN", "EAGAIN"]);
    await ended(a, b, neighbour);
    await alone.unmount();
  }
});
