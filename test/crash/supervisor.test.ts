/** kill -9 of a mount's process: the supervisor starts another one, and applications notice only a pause. */
import { afterAll, beforeAll, beforeEach, expect, setDefaultTimeout, test } from "bun:test";
import { copyFileSync, rmSync, statSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { findRuntimeEntry } from "#common/process/lifecycle/runtime-file.ts";
import { startTicksOf } from "#common/process/system/start-ticks.ts";
import { SEED } from "../random/settings.ts";
import { jobArguments, kiseki, mountArguments, mountpoint, ownCacheArguments } from "../support/cli.ts";
import { until } from "../support/deadline.ts";
import {
  cleanEnvironment,
  cleanUp,
  declareFault,
  isMounted,
  KISEKI,
  run,
  runOk,
  TestMount,
  TestNode,
  tempDirectory,
} from "../support/harness.ts";
import { PLAINTEXT_POOL } from "../support/mount/l2.ts";
import { activityOf } from "../support/mount/request-counts.ts";

setDefaultTimeout(600_000);

let node: TestNode;

beforeAll(async () => {
  node = await TestNode.start();
  for (const name of ["wsync", "nowsync", "staged", "locks"])
    await runOk(KISEKI, ["namespace", "create", name, ...(await mountArguments(node))]);
});
afterAll(cleanUp);
// Each test kills a process of its mount.
beforeEach(declareFault);

async function pidOf(path: string): Promise<number> {
  return JSON.parse(await runOk(KISEKI, ["cache", "stats", path, "--json"])).pid;
}

async function processesOf(path: string): Promise<string> {
  return (await run("pgrep", ["-af", `kiseki mount-.* ${path}`])).stdout;
}

/** kill -9 of the process that serves the mount. Resolves when another one does. */
async function kill(path: string): Promise<void> {
  const pid = await pidOf(path);
  process.kill(pid, "SIGKILL");
  while (startTicksOf(pid) !== null) await Bun.sleep(5);
  await runOk("stat", [path]);
  // The new process registers itself a moment later.
  await until(() => findRuntimeEntry(path) !== null);
  await until(() => activityOf(path).then(Boolean, () => false));
}

async function mountKept(namespace = "default", ...more: string[]): Promise<string> {
  const path = mountpoint();
  const args = [...(await jobArguments(node, namespace)), "--log-file", join(tempDirectory("log-"), "mount.log"), ...more];
  if (!more.includes("--cache-dir")) args.push(...ownCacheArguments());
  expect(await kiseki(["mount", path, ...args])).toEqual({ status: 0, stdout: "", stderr: "" });
  return path;
}

/** Changes a file in place, by a mapping that outlives its descriptor, until its standard input ends. */
const MAPPER = `
import mmap, os, select, sys
with open("mapped", "w+b") as f: f.truncate(40_000); m = mmap.mmap(f.fileno(), 40_000)
step = 0
while not select.select([sys.stdin], [], [], 0)[0]:
    step += 1
    for at in (0, 20_000, 39_000): m[at:at + 9] = b"%09d" % step
    if step % 3 == 0: m.flush()
    with open("mapped", "rb") as f: data = f.read()
    assert [data[at:at + 9] for at in (0, 20_000, 39_000)] == [b"%09d" % step] * 3
print(step)
`;

test("[DIFF-1] a shared writable mapping survives a kill and a replacement of the mount process", async () => {
  const path = await mountKept();
  const mapper = Bun.spawn(["python3", "-c", MAPPER], { cwd: path, env: cleanEnvironment(), stdio: ["pipe", "pipe", "inherit"] });
  for (let i = 0; i < 2; i++) await kill(path);
  expect(await kiseki(["mount", "--replace", path])).toMatchObject({ status: 0, stderr: "" });
  await kill(path);
  mapper.stdin.end();
  const steps = (await new Response(mapper.stdout).text()).trim();
  expect(await mapper.exited).toBe(0);
  expect(await kiseki(["umount", path])).toMatchObject({ status: 0, stderr: "" });
  const again = await mountKept();
  expect(await runOk("head", ["-c", "9", join(again, "mapped")])).toBe(steps.padStart(9, "0"));
  expect(await runOk("rm", [join(again, "mapped")])).toBe("");
  expect(await kiseki(["umount", again])).toMatchObject({ status: 0, stderr: "" });
});

/** Reads an open file, a deleted file and a directory until its standard input ends. Any error ends it with a traceback. */
const READER = `
import os, select, sys
f = open("file", "rb"); directory = os.open(".", os.O_RDONLY)
gone = open("gone", "rb"); os.unlink("gone")
while not select.select([sys.stdin], [], [], 0)[0]:
    f.seek(0); assert f.read() == b"x" * 300_000
    gone.seek(0); assert gone.read() == b"gone"
    assert os.listdir(directory) == ["file"]
print("all was read")
`;

test("[CRASH-1] open files, including a deleted one, stay readable when the mount process is killed; an unmount leaves nothing", async () => {
  const path = await mountKept();
  await runOk("bash", ["-c", "head -c 300000 /dev/zero | tr '\\0' x > file; echo -n gone > gone"], { cwd: path });
  const reader = Bun.spawn(["python3", "-c", READER], {
    cwd: path,
    env: cleanEnvironment(),
    stdio: ["pipe", "pipe", "inherit"],
  });
  for (let i = 0; i < 3; i++) await kill(path);
  reader.stdin.end();
  expect(await new Response(reader.stdout).text()).toBe("all was read\n");
  expect(await reader.exited).toBe(0);
  expect(await kiseki(["umount", path])).toMatchObject({ status: 0, stderr: "" });
  expect(await processesOf(path)).toBe("");
});

/**
 * Applies every kind of change to the mount and to a local copy, until a file "stop" exists. A step that is applied twice or a wrong byte
 * ends it with a traceback.
 */
const WRITER = `
import os, random, sys
random.seed(${SEED})
where = sys.argv[1]
both = os.open("both", os.O_RDWR | os.O_CREAT); copy = os.open(where + "/copy", os.O_RDWR | os.O_CREAT)
lines = os.open("lines", os.O_WRONLY | os.O_CREAT | os.O_APPEND)
os.mkdir("names"); held = []; i = 0
while not os.path.exists(where + "/stop"):
    i += 1
    at = random.randrange(3_000_000); data = os.urandom(random.choice([10, 4_096, 100_000]))
    assert os.pwrite(both, data, at) == os.pwrite(copy, data, at) == len(data)
    at = random.randrange(3_000_000); size = random.choice([100, 70_000])
    assert os.pread(both, size, at) == os.pread(copy, size, at), (at, size)
    os.write(lines, b"%d\\n" % i)
    f = os.open(f"names/{i}", os.O_CREAT | os.O_EXCL | os.O_WRONLY); os.write(f, b"%d " % i * 500); os.close(f)
    os.mkdir(f"names/d{i}"); os.symlink("x", f"names/d{i}/s"); os.link(f"names/{i}", f"names/d{i}/l")
    os.rename(f"names/{i}", f"names/x{i}")
    os.unlink(f"names/d{i}/s"); os.unlink(f"names/d{i}/l"); os.rmdir(f"names/d{i}")
    if i % 3 == 0: held.append((i, open(f"names/x{i}", "rb"))); os.unlink(f"names/x{i}")
    if len(held) > 10:
        n, f = held.pop(random.randrange(10)); assert f.read() == b"%d " % n * 500, n
        f.close()
assert open("lines", "rb").read() == b"".join(b"%d\\n" % n for n in range(1, i + 1))
assert sorted(os.listdir("names")) == sorted(f"x{n}" for n in range(1, i + 1) if n % 3)
for n in range(1, i + 1):
    if n % 3: assert open(f"names/x{n}", "rb").read() == b"%d " % n * 500, n
print("all was written")
`;

/** KISEKI_TEST_KEEPER_KILLS: for a longer run. */
const KILLS = Number(process.env.KISEKI_TEST_KEEPER_KILLS ?? 6);

for (const word of ["wsync", "nowsync"]) {
  test(`[CRASH-1] repeated kills under a writer (${word}): no call fails, and each step applies once`, async () => {
    const path = await mountKept(word, "-o", word);
    const directory = tempDirectory("writer-");
    const writer = Bun.spawn(["python3", "-c", WRITER, directory], {
      cwd: path,
      env: cleanEnvironment(),
      stdio: ["ignore", "pipe", "inherit"],
    });
    const lines = (): number => statSync(join(directory, "copy"), { throwIfNoEntry: false })?.mtimeMs ?? 0;
    for (let i = 0; i < KILLS; i++) {
      const before = lines();
      while (lines() === before && writer.exitCode === null) await Bun.sleep(5);
      // Now and then one serves for more than a second: the supervisor gives up when sixteen in a row do not (CRASH-3).
      await Bun.sleep(i % 5 === 4 ? 1_200 : Math.random() * 200);
      await kill(path);
    }
    writeFileSync(join(directory, "stop"), "");
    expect(await new Response(writer.stdout).text()).toBe("all was written\n");
    expect(await kiseki(["umount", path])).toMatchObject({ status: 0, stderr: "" });
    // The written data is on the node.
    const again = await mountKept(word);
    await runOk("cmp", [join(again, "both"), join(directory, "copy")]);
    expect(await kiseki(["umount", again])).toMatchObject({ status: 0 });
  });
}

/** Opens the file, and then again for reading and writing when it is told to. */
const SNAPSHOT_READER = `
import os, sys
old = open("set/file", "rb"); assert old.read(9) == b"x" * 9
print("open", flush=True); sys.stdin.readline()
old.seek(0); assert old.read() == b"x" * 300_000
assert open("set/file", "rb").read() == b"x" * 300_000
with open("set/file", "r+b") as f: f.write(b"new")
assert open("set/file", "rb").read() == b"new" + b"x" * 299_997
print("all was right", flush=True)
`;

test("[CRASH-2] a staged file that is open by passthrough stays readable, and can be opened and written, after the mount process is killed", async () => {
  const cacheDir = join(tempDirectory("cache-"), "cache");
  const path = await mountKept("staged", "--cache-dir", cacheDir, ...PLAINTEXT_POOL);
  await runOk("bash", ["-c", "mkdir set; head -c 300000 /dev/zero | tr '\\0' x > set/file; sync set/file"], { cwd: path });
  await runOk(KISEKI, ["stage", "--dataset", "/set", "--cache-dir", cacheDir]);
  const reader = Bun.spawn(["python3", "-c", SNAPSHOT_READER], { cwd: path, env: cleanEnvironment(), stdio: ["pipe", "pipe", "inherit"] });
  const said = reader.stdout.getReader();
  let text = "";
  const readThrough = async (line: string): Promise<void> => {
    for (let end = false; !end && !text.includes(line);) {
      const { value, done } = await said.read();
      text += Buffer.from(value ?? []).toString();
      end = done;
    }
  };
  await readThrough("open\n");
  await kill(path);
  await kill(path);
  reader.stdin.write("\n");
  reader.stdin.end();
  await readThrough("right\n");
  expect(text).toBe("open\nall was right\n");
  expect(await reader.exited).toBe(0);
  expect(await kiseki(["umount", path])).toMatchObject({ status: 0 });
});

test("[CRASH-4] a foreground mount's first process stays while others serve the mount, and ends it on a signal", async () => {
  const path = mountpoint();
  const args = [
    ...(await jobArguments(node)),
    "--log-file",
    join(tempDirectory("log-"), "mount.log"),
    "--foreground",
    ...ownCacheArguments(),
  ];
  const child = Bun.spawn([KISEKI, "mount", path, ...args], { env: cleanEnvironment(), stdio: ["ignore", "ignore", "inherit"] });
  await until(() => isMounted(path) || child.exitCode !== null);
  for (let i = 0; i < 2; i++) await kill(path);
  await runOk(KISEKI, ["mount", "--replace", path]);
  await until(() => findRuntimeEntry(path)?.keeper != null, "the new supervisor");
  // The first process looks twice a second whether the mount has ended.
  const supervisor = findRuntimeEntry(path).keeper.pid;
  process.kill(supervisor, "SIGSTOP");
  process.kill(await pidOf(path), "SIGKILL");
  await Bun.sleep(1_500);
  process.kill(supervisor, "SIGCONT");
  await runOk("bash", ["-c", "echo written > file"], { cwd: path });
  expect(child.exitCode).toBe(null);
  child.kill("SIGTERM");
  expect(await child.exited).toBe(0);
  expect(isMounted(path)).toBe(false);
  expect(await processesOf(path)).toBe("");
  const again = await mountKept();
  expect(await runOk("cat", [join(again, "file")])).toBe("written\n");
  expect(await kiseki(["umount", again])).toMatchObject({ status: 0 });
});

test("a signal ends a foreground mount, even while its first process is becoming the supervisor", async () => {
  const args = [...(await jobArguments(node)), "--foreground"];
  for (let delayMs = 50; delayMs < 200; delayMs += 25) {
    const path = mountpoint();
    const child = Bun.spawn([KISEKI, "mount", path, ...args], { env: cleanEnvironment(), stdio: ["ignore", "ignore", "ignore"] });
    while (!isMounted(path) && child.exitCode === null) await Bun.sleep(5);
    await Bun.sleep(delayMs);
    child.kill("SIGTERM");
    expect([await child.exited, isMounted(path), await processesOf(path)]).toEqual([0, false, ""]);
  }
});

test("[CRASH-4] a dead supervisor is replaced, and the new one does its job", async () => {
  const path = await mountKept();
  const supervisorOf = () => findRuntimeEntry(path)?.keeper?.pid;
  for (let i = 0; i < 2; i++) {
    const supervisor = supervisorOf();
    process.kill(supervisor as number, "SIGKILL");
    await until(() => supervisorOf() !== supervisor);
    await kill(path);
  }
  await runOk("ls", [path]);
  expect(await kiseki(["umount", path])).toMatchObject({ status: 0, stderr: "" });
  expect(await processesOf(path)).toBe("");
});

test("[CRASH-1] if the storage node is down too, applications wait for both", async () => {
  const path = await mountKept();
  const writer = Bun.spawn(["bash", "-c", "exec 3> slow; echo one >&3; read -r; echo two >&3; exec 3>&-; cat slow"], {
    cwd: path,
    env: cleanEnvironment(),
    stdio: ["pipe", "pipe", "inherit"],
  });
  await until(async () => (await run("grep", ["-q", "one", join(path, "slow")])).status === 0);
  await node.stop("SIGKILL");
  process.kill(findRuntimeEntry(path)?.pid as number, "SIGKILL");
  writer.stdin.write("\n");
  writer.stdin.end();
  await Bun.sleep(500);
  await node.restart();
  expect(await new Response(writer.stdout).text()).toBe("one\ntwo\n");
  expect(await kiseki(["umount", path])).toMatchObject({ status: 0 });
});

const HOLDER = 'import fcntl, sys; f = open("lock-c", "w"); fcntl.lockf(f, fcntl.LOCK_EX); print(1, flush=True); sys.stdin.readline()';
/** Takes a lock of each kind, one of them by waiting, and writes under them until its standard input ends. */
const LOCKER = `
import fcntl, os, sys
a = open("lock-a", "w"); fcntl.flock(a, fcntl.LOCK_EX)
b = open("lock-b", "w"); fcntl.lockf(b, fcntl.LOCK_EX, 100, 10)
print("locked", flush=True)
c = open("lock-c", "w"); fcntl.lockf(c, fcntl.LOCK_EX); print("waited", flush=True)
sys.stdin.readline()
for f in [a, b, c]: f.write("held"); f.flush(); os.fsync(f.fileno())
`;
const TRY = `
import fcntl, sys
def isFree(name, lock, *range):
    with open(name, "r+") as f:
        try: lock(f, fcntl.LOCK_EX | fcntl.LOCK_NB, *range); return True
        except BlockingIOError: return False
print(isFree("lock-a", fcntl.flock), isFree("lock-b", fcntl.lockf, 1, 105), isFree("lock-b", fcntl.lockf, 1, 0), isFree("lock-c", fcntl.lockf))
`;

test("[CRASH-1] locks survive, also as seen from other mounts, and waiters still get them", async () => {
  const [path, other] = [await mountKept("locks"), await mountKept("locks")];
  const free = () => runOk("python3", ["-c", TRY], { cwd: other });
  const holder = Bun.spawn(["python3", "-c", HOLDER], {
    cwd: other,
    env: cleanEnvironment(),
    stdio: ["pipe", "pipe", "inherit"],
  });
  await holder.stdout.getReader().read();
  const locker = Bun.spawn(["python3", "-c", LOCKER], { cwd: path, env: cleanEnvironment(), stdio: ["pipe", "pipe", "inherit"] });
  const said = locker.stdout.getReader();
  let text = "";
  const readThrough = async (line: string): Promise<void> => {
    while (!text.includes(line)) text += Buffer.from((await said.read()).value ?? line).toString();
  };
  await readThrough("locked\n");
  expect(await free()).toBe("False False True False\n");
  for (let i = 0; i < 2; i++) await kill(path);
  expect(await free()).toBe("False False True False\n");
  holder.stdin.end();
  await readThrough("waited\n");
  await kill(path);
  expect(await free()).toBe("False False True False\n");
  locker.stdin.end();
  expect(await locker.exited).toBe(0);
  expect(await free()).toBe("True True True True\n");
  for (const mount of [path, other]) expect(await kiseki(["umount", mount])).toMatchObject({ status: 0 });
});

test("buffered timestamps reach the node after the process is killed, even without buffered data", async () => {
  const path = await mountKept();
  const program = `
import os, sys
fd = os.open("times", os.O_RDWR | os.O_CREAT); os.write(fd, b"x"); os.ftruncate(fd, 0); os.utime(fd, (1_000, 2_000)); print("set", flush=True)
sys.stdin.read()
`;
  const writer = Bun.spawn(["python3", "-c", program], { cwd: path, env: cleanEnvironment(), stdio: ["pipe", "pipe", "inherit"] });
  await writer.stdout.getReader().read();
  await kill(path);
  await using other = await TestMount.mount(node);
  // The file stays open, and no call forces a flush.
  await until(async () => (await runOk("stat", ["-c", "%Y", join(other.path, "times")])) === "2000\n");
  writer.stdin.end();
  expect(await writer.exited).toBe(0);
  expect(await kiseki(["umount", path])).toMatchObject({ status: 0, stderr: "" });
});

test("[CRASH-4] the mount recovers although its binary was replaced and its log and cache directories were deleted", async () => {
  const [path, directory] = [mountpoint(), tempDirectory("update-")];
  const [program, log, cache] = ["kiseki", "log", "cache"].map((name) => join(directory, name)) as [string, string, string];
  copyFileSync(KISEKI, program);
  await runOk(program, ["mount", path, ...(await jobArguments(node)), "--log-file", join(log, "mount.log"), "--cache-dir", cache]);
  await runOk("bash", ["-c", "echo there > update"], { cwd: path });
  for (const gone of [program, log, cache]) {
    rmSync(gone, { recursive: true });
    writeFileSync(gone, "#!/bin/false\n", { mode: 0o755 });
  }
  // The second process was started from a deleted executable.
  for (let i = 0; i < 2; i++) await kill(path);
  expect(await runOk("cat", [join(path, "update")])).toBe("there\n");
  expect(await kiseki(["umount", path])).toMatchObject({ status: 0, stderr: "" });
  expect(await processesOf(path)).toBe("");
});

const WAITER = `
import fcntl
file = open("lock-c", "r+"); print(end="1", flush=True)
try: fcntl.lockf(file, fcntl.LOCK_EX); print(end="locked")
except OSError as error: print(end=error.strerror)
`;

test("[CRASH-3] a request that kills one process after another fails with EIO, and the mount continues", async () => {
  const path = await mountKept("locks");
  const start = (program: string) =>
    Bun.spawn(["python3", "-c", program], { cwd: path, env: cleanEnvironment(), stdio: ["pipe", "pipe", "inherit"] });
  const holder = start(HOLDER);
  await holder.stdout.getReader().read();
  // Its request waits in every mount process, so each new process must suspect that it crashed the previous one.
  const waiter = start(WAITER);
  const output = waiter.stdout.getReader();
  // Python's start lists the directory. A listing that the kills overtook would fail in place of the lock.
  await output.read();
  for (let last = 0; waiter.exitCode === null; await Bun.sleep(5)) {
    const pid = findRuntimeEntry(path)?.pid ?? last;
    if (pid === last) continue;
    // When this returns, the process has read the requests that waited in the kernel.
    await runOk("stat", ["-f", path]);
    process.kill(pid, "SIGKILL");
    last = pid;
  }
  expect(new TextDecoder().decode((await output.read()).value)).toBe("Input/output error");
  holder.stdin.end();
  expect(await holder.exited).toBe(0);
  await runOk("bash", ["-c", "echo > after"], { cwd: path });
  expect(await kiseki(["umount", path])).toMatchObject({ status: 0 });
});

test("[CRASH-4] if the process is killed during the flush after an unmount, the next process completes the flush", async () => {
  const log = join(tempDirectory("log-"), "mount.log");
  const path = await mountKept("nowsync", "-o", "nowsync", "--log-file", log);
  await runOk("bash", ["-c", "mkdir last; echo > last/first"], { cwd: path });
  const pid = await pidOf(path);
  node.freeze();
  await runOk("bash", ["-c", "echo kept > last/file"], { cwd: path });
  await runOk("umount", [path]);
  process.kill(pid, "SIGKILL");
  node.resume();
  await until(async () => (await processesOf(path)) === "");
  // A process that fails is restarted for a minute.
  expect(await Bun.file(log).text()).not.toContain('"level":60');
  const again = await mountKept("nowsync");
  expect(await runOk("cat", [join(again, "last/file")])).toBe("kept\n");
  expect(await kiseki(["umount", again])).toMatchObject({ status: 0 });
});

test("[CRASH-4] umount --force ends the supervisor, too", async () => {
  const path = await mountKept();
  expect(await kiseki(["umount", "--force", path])).toMatchObject({ status: 0, stderr: "" });
  expect(await processesOf(path)).toBe("");
});

test("if the tenant is shredded while no mount process runs, the next one destroys the keys and is not restarted", async () => {
  const path = await mountKept();
  const { pid = 0, keeper: supervisor } = findRuntimeEntry(path) ?? {};
  process.kill(pid, "SIGSTOP");
  const args = ["tenant", "shred", "t", "--ca", join(node.dataDir, "pki"), "--data-addr", node.addr, "--yes"];
  expect(await kiseki(args)).toMatchObject({ status: 0 });
  // The next process waits for the node, and so cannot come and go between two looks.
  node.freeze();
  process.kill(pid, "SIGKILL");
  const seen = new Set<string>();
  while (startTicksOf(supervisor?.pid as number) !== null) {
    for (const line of (await processesOf(path)).match(/^\d+ .*--again$/gm) ?? []) seen.add(line);
    if (seen.size > 0) node.resume();
    await Bun.sleep(20);
  }
  expect(seen.size).toBe(1);
  expect(await processesOf(path)).toBe("");
  expect(await kiseki(["umount", path])).toMatchObject({ status: 0 });
});
