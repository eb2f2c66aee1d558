/** `kiseki mount --replace`: a live upgrade to a new mount process. Applications notice only a pause. */

import { afterAll, beforeAll, expect, setDefaultTimeout, test } from "bun:test";
import { existsSync, mkdirSync, readdirSync, readFileSync, rmdirSync, statSync, writeFileSync } from "node:fs";
import { constants } from "node:os";
import { basename, dirname, join } from "node:path";
import { readMounts } from "#common/process/system/mountinfo.ts";
import { SEED } from "../random/settings.ts";
import { mountpoint } from "../support/cli.ts";
import { until } from "../support/deadline.ts";
import { freePort } from "../support/free-port.ts";
import {
  allowWarnings,
  cleanEnvironment,
  cleanUp,
  declareFault,
  KISEKI,
  run,
  runOk,
  TestMount,
  TestNode,
  tempDirectory,
} from "../support/harness.ts";
import { cacheStats, l2Stats, storeFile, untilIdle } from "../support/mount/l2.ts";
import { issueGrantFile } from "../support/node/grants.ts";

setDefaultTimeout(600_000);

const REPLACEMENTS = Number(process.env.KISEKI_TEST_REPLACEMENTS ?? 10);
const REPLACE_TIMEOUT_MS = 120_000;

/** Each runs until a file "stop" exists next to its first argument. Any error or wrong byte ends it with a traceback. */
const WORKERS = {
  "a file that is written and read all over, beside a local copy": `
import os, random
random.seed(${SEED})
f = os.open("both", os.O_RDWR | os.O_CREAT); copy = os.open(where + "/copy", os.O_RDWR | os.O_CREAT)
reader = os.open("both", os.O_RDONLY)
journal = os.open("journal", os.O_WRONLY | os.O_CREAT | os.O_APPEND); lines = b""
while not done():
    at = random.randrange(6_000_000); data = os.urandom(random.choice([10, 4_096, 200_000]))
    assert os.pwrite(f, data, at) == os.pwrite(copy, data, at) == len(data)
    if random.random() < 0.1: os.fsync(f)
    if random.random() < 0.05:
        size = random.randrange(6_000_000); os.ftruncate(f, size); os.ftruncate(copy, size)
    assert os.fstat(f).st_size == os.fstat(copy).st_size
    at = random.randrange(6_000_000); size = random.choice([100, 70_000, 1_000_000])
    wanted = os.pread(copy, size, at)
    assert os.pread(random.choice([f, reader]), size, at) == wanted, (at, size)
    line = b"%d\\n" % len(lines); lines += line; os.write(journal, line)
assert open("journal", "rb").read() == lines`,
  "names that come and go, and files that are deleted while they are open": `
import os, random
random.seed(${SEED})
held = []; i = 0
os.makedirs("names"); names = os.open("names", os.O_RDONLY)
os.mkdir("removed"); removed = os.open("removed", os.O_RDONLY); os.rmdir("removed")
while not done():
    i += 1
    with open(f"names/{i}", "wb") as f: f.write(b"%d " % i * 5_000)
    os.rename(f"names/{i}", f"names/x{i}")
    if i > 50:
        f = open(f"names/x{i - 50}", "rb"); os.unlink(f"names/x{i - 50}"); held.append((i - 50, f))
    if len(held) > 20:
        n, f = held.pop(random.randrange(20)); assert f.read() == b"%d " % n * 5_000, n
        f.close()
    with open("new", "w") as f: f.write(f"{i}\\n" * 1_000)
    os.replace("new", "replaced")
    assert set(open("replaced").read().split()) == {str(i)}
    if i % 10 == 0: assert sorted(os.listdir(names)) == sorted(f"x{n}" for n in range(max(1, i - 49), i + 1))
    assert os.fstat(removed).st_nlink == 0`,
  git: `
import os, subprocess
git = lambda *args: subprocess.run(["git", "-c", "user.name=t", "-c", "user.email=t@t", *args], check=True, stdout=subprocess.DEVNULL)
os.mkdir("repository"); os.chdir("repository"); git("init", "-q"); i = 0
while not done():
    i += 1
    for n in range(20): open(f"file-{n}", "w").write(f"{i} {n}\\n" * 100)
    git("add", "."); git("commit", "-qm", str(i)); git("checkout", "-q", "HEAD~0"); git("gc", "-q") if i % 20 == 0 else None
git("fsck", "--strict")
assert int(subprocess.check_output(["git", "rev-list", "--count", "HEAD"])) == i`,
  tar: `
import subprocess
while not done():
    subprocess.run("rm -rf tree && mkdir tree && tar c -C /usr/share/perl5 . | tar x -C tree && diff -r /usr/share/perl5 tree", shell=True, check=True)`,
};

const HEAD = `
import os, sys
where = sys.argv[1]
done = lambda: os.path.exists(where + "/stop")
`;

let node: TestNode;

beforeAll(async () => {
  node = await TestNode.start();
});
afterAll(cleanUp);

function replace(path: string, args: readonly string[] = []): ReturnType<typeof run> {
  return run(KISEKI, ["mount", "--replace", path, ...args], { timeoutMs: REPLACE_TIMEOUT_MS });
}

async function pidOf(path: string): Promise<number> {
  return JSON.parse(await runOk(KISEKI, ["cache", "stats", path, "--json"])).pid;
}

test(`[UPGRADE-1] replaced ${REPLACEMENTS} times under applications that write, read, delete, commit and unpack`, async () => {
  const mount = await TestMount.mount(node, { path: mountpoint() });
  const directory = tempDirectory("replace-");
  const workers = Object.entries(WORKERS).map(([name, script]) => {
    const child = Bun.spawn(["python3", "-c", HEAD + script, directory], {
      cwd: mount.path,
      env: cleanEnvironment(),
      stdin: "ignore",
      stdout: "ignore",
      stderr: "pipe",
    });
    return { name, child, said: new Response(child.stderr).text() };
  });
  const pids = new Set([await pidOf(mount.path)]);
  for (let i = 0; i < REPLACEMENTS; i++) {
    const { status, stderr } = await replace(mount.path);
    expect({ status, stderr }).toEqual({ status: 0, stderr: "" });
    pids.add(await pidOf(mount.path));
    // Lets the workers make progress between replacements.
    await Bun.sleep(500);
  }
  writeFileSync(join(directory, "stop"), "");
  for (const { name, child, said } of workers)
    expect({ name, status: await child.exited, said: await said }).toEqual({ name, status: 0, said: "" });
  expect(pids.size).toBe(REPLACEMENTS + 1);
  await runOk("cmp", [join(mount.path, "both"), join(directory, "copy")]);
  await mount.unmount();
  const again = await TestMount.mount(node, { path: mountpoint() });
  await runOk("cmp", [join(again.path, "both"), join(directory, "copy")]);
  await runOk("diff", ["-r", "/usr/share/perl5", join(again.path, "tree")]);
  await again.unmount();
});

/** Reads a file continuously until its standard input ends. Prints "read" after each correct read. */
const READER = `
import os, sys, select
f = os.open("file", os.O_RDONLY | os.O_DIRECT)
import mmap
buffer = mmap.mmap(-1, 4096)
while not select.select([sys.stdin], [], [], 0.002)[0]:
    assert os.preadv(f, [buffer], 0) == 4096 and buffer[:] == b"x" * 4096
    assert open("file").read(3) == "xxx"
print("all was read")
`;

/** Acts as the new process of a handover: requests the named steps from the mount's process, then dies or hangs. */
const NEW_PROCESS = `
import http.client, json, os, socket, sys, time
control, where, end, *steps = sys.argv[1:]
class Connection(http.client.HTTPConnection):
    def connect(self):
        self.sock = socket.socket(socket.AF_UNIX); self.sock.connect(control)
sent = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM); sent.bind(where + "/descriptors")
for step in steps:
    connection = Connection("kiseki")
    connection.request("POST", "/succession", json.dumps({"step": step, "pid": os.getpid(), "socket": where + "/descriptors", "ownsPool": True, "accepts": ["encryption"]}))
    answer = connection.getresponse()
    print(step, answer.status, flush=True); answer.read()
if end == "hang": time.sleep(600)
`;

async function controlOf(path: string): Promise<string> {
  const directory = process.geteuid?.() === 0 ? "/run/kiseki" : join(process.env.XDG_RUNTIME_DIR ?? "/tmp", "kiseki");
  const pid = await pidOf(path);
  // A killed mount leaves its socket behind, and its pid may since have been reused.
  const sockets = readdirSync(directory).flatMap((name) => (name.endsWith(`-${pid}.sock`) ? [join(directory, name)] : []));
  return sockets.reduce((newest, socket) => (statSync(socket).mtimeMs > statSync(newest).mtimeMs ? socket : newest));
}

test("[UPGRADE-2] if the new process fails, dies or hangs, the old one keeps the mount", async () => {
  declareFault();
  const mount = await TestMount.mount(node, { path: mountpoint() });
  await runOk("bash", ["-c", 'head -c 4096 /dev/zero | tr "\\0" x > file'], { cwd: mount.path });
  const pid = await pidOf(mount.path);
  const reader = Bun.spawn(["python3", "-c", READER], {
    cwd: mount.path,
    env: cleanEnvironment(),
    stdin: "pipe",
    stdout: "pipe",
    stderr: "inherit",
  });

  expect(await replace(mount.path, ["--data-addr", `127.0.0.1:${await freePort()}`])).toMatchObject({ status: 3 });
  expect(await replace(mount.path, ["--credentials", "/nowhere.json"])).toMatchObject({ status: 1 });
  const stranger = await node.credentials("stranger");
  expect((await replace(mount.path, ["--credentials", stranger])).status).not.toBe(0);
  const control = await controlOf(mount.path);
  for (const end of ["die", "hang"]) {
    for (const steps of [["begin"], ["begin", "hand-over"]]) {
      const newProcess = Bun.spawn(["python3", "-c", NEW_PROCESS, control, tempDirectory("next-"), end, ...steps], {
        env: cleanEnvironment(),
        stdio: ["ignore", "pipe", "inherit"],
      });
      const said = newProcess.stdout.getReader();
      let text = "";
      while (text.split("\n").length <= steps.length) text += Buffer.from((await said.read()).value ?? "?\n?\n").toString();
      expect(text).toBe(steps.map((step) => `${step} 200\n`).join(""));
      // A hung new process is abandoned once it blocks the mount's requests. Before that it is harmless.
      if (end === "hang" && steps.length === 2) await runOk("cat", ["file"], { cwd: mount.path });
      newProcess.kill("SIGKILL");
      await newProcess.exited;
      await runOk("cat", ["file"], { cwd: mount.path });
      await until(() => mount.log().includes(`"by":${newProcess.pid},`), "the old process to give up");
    }
  }
  expect(await pidOf(mount.path)).toBe(pid);
  // Then a replacement that succeeds.
  expect(await replace(mount.path)).toMatchObject({ status: 0, stderr: "" });
  expect(await pidOf(mount.path)).not.toBe(pid);
  reader.stdin.end();
  expect(await new Response(reader.stdout).text()).toBe("all was read\n");
  await mount.unmount();
});

test("given options change, the others stay, and options negotiated with the kernel can't be changed", async () => {
  allowWarnings("the handover failed");
  const mount = await TestMount.mount(node, { path: mountpoint(), args: ["--cache-l1-max", "32M", "-o", "noatime"] });
  // This excludes the memory that is reserved for the next process.
  const settings = async () => JSON.parse(await runOk(KISEKI, ["cache", "stats", mount.path, "--json"])).l1.maxBytes;
  const before = await settings();
  expect(await replace(mount.path)).toMatchObject({ status: 0 });
  expect(await settings()).toBe(before);
  expect(await replace(mount.path, ["--cache-l1-max", "64M"])).toMatchObject({ status: 0 });
  expect(await replace(mount.path)).toMatchObject({ status: 0 });
  expect(await settings()).toBeGreaterThan(32 * 2 ** 20);
  for (const args of [["-o", "ro"], ["--allow-other"], ["--namespace", "all"], ["-o", "noexec"]]) {
    const { status, stderr } = await replace(mount.path, args);
    expect({ status, stderr }).toEqual({ status: 2, stderr: expect.stringContaining("can't be changed while") });
  }
  await mount.unmount();
  expect(await replace(mount.path)).toMatchObject({ status: 1, stderr: expect.stringContaining("no running kiseki mount") });
});

test("[UPGRADE-3] the disk cache is handed over, and serves the data that was read before", async () => {
  const copy = await storeFile(node, "cached", 16);
  const mount = await TestMount.mount(node, { path: mountpoint(), args: ["--cache-mode", "pinned"] });
  await runOk("cmp", [copy, join(mount.path, "cached")]);
  const before = await untilIdle(mount);
  expect(await replace(mount.path)).toMatchObject({ status: 0 });
  expect((await l2Stats(mount)).entries).toBe(before.l2?.entries ?? 0);
  await runOk("cmp", [copy, join(mount.path, "cached")]);
  const { pool, reads } = await cacheStats(mount);
  expect(pool).toEqual(before.pool);
  expect(reads.l2Hits).toBeGreaterThan(0);
  expect(reads.misses).toBe(0);
  await mount.unmount();
});

/** An unmount does not wait for the supervisors to exit. */
async function removeGroup(group: string): Promise<void> {
  await until(() => readFileSync(join(group, "cgroup.events"), "utf8").includes("populated 0"));
  rmdirSync(group);
}

test("[UPGRADE-6] under a service manager, the new process and its supervisor are in the old one's cgroup", async () => {
  const mount = await TestMount.mount(node, { path: mountpoint() });
  const groupOf = (pid: number) => /^0::(.*)$/m.exec(readFileSync(`/proc/${pid}/cgroup`, "utf8"))?.[1];
  const root = readMounts().find(({ type }) => type === "cgroup2")?.mountpoint ?? "";
  const group = join(root, `kiseki-test-${mount.pid}`);
  mkdirSync(group);
  writeFileSync(join(group, "cgroup.procs"), String(mount.pid));
  expect(await replace(mount.path)).toMatchObject({ status: 0 });
  const after = await pidOf(mount.path);
  const supervisor = Number(await runOk("pgrep", ["-P", String(after), "-f", "mount-keeper"]));
  expect([groupOf(after), groupOf(supervisor)]).toEqual(Array(2).fill(`/${basename(group)}`));
  await mount.unmount();
  await removeGroup(group);
});

test("[UPGRADE-6] with --no-join-cgroup, the new process and its supervisor stay in the command's cgroup", async () => {
  const mount = await TestMount.mount(node, { path: mountpoint() });
  const root = readMounts().find(({ type }) => type === "cgroup2")?.mountpoint ?? "";
  const [old, next] = ["old", "new"].map((name) => join(root, `kiseki-test-${name}-${mount.pid}`));
  for (const group of [old, next]) mkdirSync(group);
  for (const pid of [mount.pid, mount.supervisorPid]) writeFileSync(join(old, "cgroup.procs"), String(pid));
  await runOk("sh", ["-c", 'echo $$ > "$1/cgroup.procs"; exec "$2" mount --replace --no-join-cgroup "$3"', "sh", next, KISEKI, mount.path]);
  const { pid } = mount;
  const children = (await runOk("pgrep", ["-P", String(pid), "-f", "mount-"])).trim().split("\n").map(Number);
  expect(children).toContain(Number(await runOk("pgrep", ["-P", String(pid), "-f", "mount-keeper"])));
  for (const each of [pid, ...children])
    expect(readFileSync(`/proc/${each}/cgroup`, "utf8").split("\n")).toContain(`0::/${basename(next)}`);
  await mount.unmount();
  for (const group of [old, next]) await removeGroup(group);
});

/** Starts `mount --replace`, and returns once the new mount process listens for the handover. */
async function begunReplacement(mount: TestMount, args: readonly string[] = []) {
  const runtimeDirectory = dirname(await controlOf(mount.path));
  const command = Bun.spawn([KISEKI, "mount", "--replace", mount.path, ...args], {
    env: cleanEnvironment(),
    stdio: ["ignore", "ignore", "pipe"],
  });
  const children = async () => (await run("pgrep", ["-P", String(command.pid)])).stdout.split("\n");
  await until(
    async () => (await children()).some((pid) => existsSync(join(runtimeDirectory, `next-${pid}.sock`))),
    "the new process's socket",
    REPLACE_TIMEOUT_MS,
  );
  return command;
}

/**
 * Starts a replacement that waits for an application holding a lock, because locks cannot go to a narrower grant. `goOn` ends the
 * wait, and resolves when the application has written and exited.
 */
async function waitingReplacement(file: string) {
  const credentials = await node.credentials("t");
  await runOk(KISEKI, ["namespace", "create", file, "--data-addr", node.addr, "--credentials", credentials]);
  const wide = await issueGrantFile(node, credentials, "--namespace", `default,${file}`);
  const narrow = await issueGrantFile(node, credentials);
  const mount = await TestMount.mount({ addr: node.addr, credentials: async () => wide.file }, { path: mountpoint() });
  const pid = await pidOf(mount.path);
  const script = `exec 3> ${file}; flock 3; echo locked; read -r; echo done >&3`;
  const holder = Bun.spawn(["bash", "-c", script], { cwd: mount.path, env: cleanEnvironment(), stdio: ["pipe", "pipe", "inherit"] });
  await holder.stdout.getReader().read();
  const command = await begunReplacement(mount, ["--credentials", narrow.file]);
  const goOn = async () => {
    holder.stdin.end();
    expect(await holder.exited).toBe(0);
  };
  return { mount, pid, command, goOn };
}

/** Interrupts `mount --replace`, and returns once it has told the new process. Only a stopped process shows the signal as pending. */
async function interrupt(command: Bun.Subprocess): Promise<void> {
  const child = Number(await runOk("pgrep", ["-P", String(command.pid), "-f", "mount-process"]));
  const pending = () => BigInt(`0x${/^ShdPnd:\s+(\w+)/m.exec(readFileSync(`/proc/${child}/status`, "utf8"))?.[1]}`);
  const threads = () => runOk("ps", ["-L", "-o", "state=", "-p", String(child)]);
  process.kill(child, "SIGSTOP");
  try {
    await until(async () => /^(T\n)+$/.test(await threads()), "the new process to stop");
    command.kill("SIGINT");
    await until(() => (pending() >> BigInt(constants.signals.SIGUSR2 - 1)) % 2n === 1n, "the command to pass the interrupt on");
  } finally {
    process.kill(child, "SIGCONT");
  }
}

test("[UPGRADE-2] interrupting the replace command interrupts nothing else", async () => {
  declareFault();
  const { mount, pid, command, goOn } = await waitingReplacement("interrupted");
  await interrupt(command);
  await goOn();
  expect(await new Response(command.stderr).text()).toContain("interrupted; the old process still serves the mount");
  expect(await command.exited).toBe(1);
  expect(await pidOf(mount.path)).toBe(pid);
  expect(readFileSync(join(mount.path, "interrupted"), "utf8")).toBe("done\n");
  await mount.unmount();
});

test("[UPGRADE-2] a replacement that is interrupted while it connects to the node leaves the mount to its process", async () => {
  declareFault();
  const mount = await TestMount.mount(node, { path: mountpoint() });
  const pid = await pidOf(mount.path);
  node.freeze();
  try {
    const command = await begunReplacement(mount);
    command.kill("SIGINT");
    expect(await new Response(command.stderr).text()).toContain("interrupted; the old process still serves the mount");
    expect(await command.exited).toBe(1);
  } finally {
    node.resume();
  }
  expect(await pidOf(mount.path)).toBe(pid);
  await mount.unmount();
});

test("[UPGRADE-2] the handover completes although the command that started it was killed", async () => {
  declareFault();
  const { mount, pid, command, goOn } = await waitingReplacement("killed");
  command.kill("SIGKILL");
  await command.exited;
  await goOn();
  await until(async () => (await pidOf(mount.path)) !== pid, "the new process to serve", REPLACE_TIMEOUT_MS);
  expect(readFileSync(join(mount.path, "killed"), "utf8")).toBe("done\n");
  await mount.unmount();
});
