/** kiseki run: exit statuses, what the command inherits, signals, processes that outlive the command, and failed flushes. */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { existsSync, readdirSync, readFileSync, writeFileSync } from "node:fs";
import { constants } from "node:os";
import { join } from "node:path";
import { findRuntimeEntry } from "#common/process/lifecycle/runtime-file.ts";
import { kiseki, mountArguments, mountpoint, ownCacheArguments } from "../support/cli.ts";
import { until } from "../support/deadline.ts";
import {
  cleanEnvironment,
  cleanUp,
  Dialog,
  isMounted,
  KISEKI,
  onCleanUp,
  run,
  runOk,
  TestMount,
  TestNode,
  tempDirectory,
} from "../support/harness.ts";
import { killClient, mountProcesses, untilDead } from "../support/mount/mount-processes.ts";
import { withoutProgress } from "../support/progress.ts";

let node: TestNode;
/** A second mount, which shows the data that has reached the storage node. */
let observer: TestMount;
let options: string[];

beforeAll(async () => {
  node = await TestNode.start();
  observer = await TestMount.mount(node);
  options = [...(await mountArguments(node)), "--log-file", join(tempDirectory("run-log-"), "log")];
});
afterAll(cleanUp);

const stored = (name: string): Promise<string> => runOk("cat", [join(observer.path, name)]);

/** Starts `kiseki run` in its own process group. The bash script gets the mountpoint as $1 and a local directory as $2, and creates $2/ready. */
async function start(script: string, more: readonly string[] = []) {
  const [path, local] = [mountpoint(), tempDirectory("run-")];
  const child = Bun.spawn([KISEKI, "run", path, ...options, ...more, "--", "bash", "-c", script, "job", path, local], {
    env: cleanEnvironment(),
    detached: true,
    stdio: ["ignore", "ignore", Bun.file(join(local, "stderr"))],
  });
  const end = (): void => {
    if (child.exitCode === null && child.signalCode === null) process.kill(-child.pid, "SIGKILL");
  };
  onCleanUp({ end, endNow: end });
  await until(() => existsSync(join(local, "ready")) || child.exitCode !== null, "the command's start");
  return {
    path,
    local,
    pid: child.pid,
    proceed: () => writeFileSync(join(local, "go"), ""),
    result: async () => ({ status: await child.exited, stderr: withoutProgress(readFileSync(join(local, "stderr"), "utf8")) }),
  };
}

const WAIT = 'touch "$2/ready"; until [ -e "$2/go" ] || [ ! -d "$2" ]; do sleep 0.05; done';

/** Python counts every delivery, where a shell would merge two. After the first it takes a second, then writes the count to a new file. */
function checkpointer(name: string): string {
  const program = `
import signal, sys, time
got = []
for number in (signal.SIGTERM, signal.SIGINT, signal.SIGUSR1, signal.SIGUSR2): signal.signal(number, lambda n, _: got.append(n))
open(sys.argv[2] + "/ready", "w").close()
while not got: time.sleep(0.02)
time.sleep(1)
open(sys.argv[1] + "/${name}", "w").write(str(got))`;
  return `python3 -c '${program}' "$1" "$2"`;
}

test("the command's data is stored, its status is returned, and nothing is left", async () => {
  const path = join(tempDirectory("run-"), "created");
  const cache = join(tempDirectory("run-"), "cache");
  const script = 'cat > "$0/plain"; echo out; echo err >&2; exit 7';
  const result = await kiseki(["run", "--mkdir", ...options, "-o", `cache_dir=${cache}`, path, "--", "sh", "-c", script, path], {
    stdin: "from stdin",
  });
  expect(result).toEqual({ status: 7, stdout: "out\n", stderr: "err\n" });
  expect(mountProcesses(path)).toEqual([]);
  expect(existsSync(path)).toBe(false);
  expect(await runOk("find", [cache, "-type", "f", "-size", "+0"])).toBe("");
  expect(await stored("plain")).toBe("from stdin");
});

test("statuses are those of env(1): 127, 126 and 128+N; a script without #! runs", async () => {
  const [path, local] = [mountpoint(), tempDirectory("run-")];
  writeFileSync(join(local, "text"), "exit 0\n");
  writeFileSync(join(local, "script"), "kill -KILL $$\n", { mode: 0o755 });
  const attempt = (name: string) => kiseki(["run", path, ...options, "--ro", "--", join(local, name)]);
  expect(await attempt("none")).toMatchObject({ status: 127, stderr: expect.stringMatching(/^kiseki: .*none: command not found;.*\n$/) });
  expect(await attempt("text")).toMatchObject({ status: 126, stderr: expect.stringContaining("cannot be executed (EACCES)") });
  expect(await attempt("script")).toMatchObject({ status: 137, stderr: "" });
  expect(isMounted(path)).toBe(false);
});

test("wrong usage and a failed mount do not run the command, and leave another mount alone", async () => {
  const [path, marker] = [mountpoint(), join(tempDirectory("run-"), "ran")];
  const cases: [string[], number, string][] = [
    [[path, "touch", marker], 2, "expected -- between"],
    [["--", path, "touch", marker], 2, "expected -- between"],
    [[path, "--"], 2, "missing required argument"],
    [[path, "--linger", "soon", "--", "touch", marker], 2, "--linger soon: expected"],
    [[path, "--cache-mode", "none", "--", "touch", marker], 2, "--cache-mode"],
    [[observer.path, "-o", "remount,ro", "--", "touch", marker], 2, "-o remount"],
    [[observer.path, "--", "touch", marker], 1, "mounted there already"],
  ];
  for (const [args, status, message] of cases) {
    expect(await kiseki(["run", ...options, ...args])).toMatchObject({ status, stderr: expect.stringContaining(message) });
  }
  expect([existsSync(marker), isMounted(observer.path)]).toEqual([false, true]);
});

test("the command inherits argument and environment bytes, descriptors, the core limit and ignored signals as under env(1)", async () => {
  const script = `
    ulimit -Sc 1000; trap '' HUP; export ODD=$'\\xff\\xfe'
    "$@" bash -c 'printf "%q " "$@" "$ODD"; cat <&3; cat <&9; ulimit -c; grep -E "^Sig(Ign|Blk)" /proc/self/status; ls /proc/self/fd; env | grep -v ^_= | sort | cksum' \\
      job $'\\x80' '' --help -V -- 3<<<three 9<<<nine`;
  const expected = await runOk("bash", ["-c", script, "bash", "env"]);
  expect(expected).toStartWith("$'\\200' '' --help -V -- $'\\377\\376' three\nnine\n1000\n");
  expect(await runOk("bash", ["-c", script, "bash", KISEKI, "run", mountpoint(), ...options, "--"])).toBe(expected);
});

test.each([
  ["SIGTERM", "[15]"],
  ["SIGUSR1", "[10]"],
] as const)("%s to kiseki run alone reaches the command once", async (signal, received) => {
  const job = await start(`exec ${checkpointer(`${signal}-alone`)}`);
  process.kill(job.pid, signal);
  expect(await job.result()).toEqual({ status: 0, stderr: "" });
  expect(await stored(`${signal}-alone`)).toBe(received);
});

test.each([
  ["SIGTERM", "[15]"],
  ["SIGUSR2", "[12]"],
] as const)("%s to every process of the job reaches the command once, and the mount outlasts it", async (signal, received) => {
  const job = await start(`exec ${checkpointer(signal)}`);
  const entry = findRuntimeEntry(job.path);
  if (entry?.keeper == null) throw new Error("the mount has no supervisor");
  // A signal kills a supervisor that is still starting, and the mount then warns and starts another.
  const status = `/proc/${entry.keeper.pid}/status`;
  const caught = (): bigint => BigInt(`0x${/^SigCgt:\s*(\w+)/m.exec(readFileSync(status, "latin1"))?.[1]}`);
  await until(() => (caught() & (1n << BigInt(constants.signals[signal] - 1))) !== 0n, "the supervisor's signal handler");
  for (const pid of [entry.pid, entry.keeper.pid, -job.pid]) process.kill(pid, signal);
  expect(await job.result()).toEqual({ status: 0, stderr: "" });
  expect(await stored(signal)).toBe(received);
});

test("Ctrl-C on a terminal reaches the command once", async () => {
  const [path, local] = [mountpoint(), tempDirectory("run-")];
  writeFileSync(join(local, "job"), `exec ${checkpointer("ctrl-c")}`);
  const command = ["exec", KISEKI, "run", path, ...options, "--", "bash", join(local, "job"), path, local].join(" ");
  const terminal = Bun.spawn(["script", "-qec", command, "/dev/null"], { env: cleanEnvironment(), stdin: "pipe", stdout: "ignore" });
  await until(() => existsSync(join(local, "ready")), "the command's start");
  terminal.stdin.write("\x03");
  await terminal.stdin.flush();
  expect(await terminal.exited).toBe(0);
  expect(await stored("ctrl-c")).toBe("[2]");
});

test("a signal while mounting runs no command and leaves no mount", async () => {
  const [path, marker] = [mountpoint(), join(tempDirectory("run-"), "ran")];
  process.kill(node.pid, "SIGSTOP");
  try {
    const child = Bun.spawn([KISEKI, "run", path, ...options, "--", "touch", marker], { env: cleanEnvironment(), stderr: "ignore" });
    await until(() => mountProcesses(path).length === 2, "kiseki mount and its mount process");
    child.kill("SIGTERM");
    expect(await child.exited).toBe(143);
  } finally {
    process.kill(node.pid, "SIGCONT");
  }
  expect([existsSync(marker), isMounted(path), mountProcesses(path)]).toEqual([false, false, []]);
});

test("when SIGTERM kills a wrapper script, its child gets the signal and finishes its checkpoint", async () => {
  const job = await start(`${checkpointer("wrapped")}; true`, ["--linger", "0s"]);
  process.kill(job.pid, "SIGTERM");
  expect((await job.result()).status).toBe(143);
  expect(await stored("wrapped")).toBe("[15]");
});

test("a background process is waited for; a crash of the mount process meanwhile changes nothing", async () => {
  const job = await start(`(${WAIT}; echo late > "$1/late") &`, ["--linger", "10m", ...ownCacheArguments()]);
  for (const pid of mountProcesses(job.path)) process.kill(pid, "SIGKILL");
  job.proceed();
  expect((await job.result()).status).toBe(0);
  expect(await stored("late")).toBe("late\n");
  expect(isMounted(job.path)).toBe(false);
});

test.each([
  ["writer", 'exec 5> "$1/open"'],
  ["reader", 'exec 5< "$1/early-reader"'],
  ["sleeper", "true"],
])("[JOB-11] a %s that outlasts --linger gives 125, and its late writes reach the mount", async (name, use) => {
  const late = `(${WAIT}; echo late > "$1/late-${name}"; exec 5>&-; touch "$2/done") &`;
  const job = await start(`echo early > "$1/early-${name}"; ${use}; ${late}`, ["--linger", "0s"]);
  expect(await job.result()).toEqual({ status: 125, stderr: expect.stringMatching(/flushed; still mounted, because process \d+/) });
  expect(await stored(`early-${name}`)).toBe("early\n");
  job.proceed();
  await until(() => existsSync(join(job.local, "done")), "the late write");
  await runOk(KISEKI, ["umount", job.path]);
  expect([await stored(`late-${name}`), readdirSync(job.path)]).toEqual(["late\n", []]);
});

test("[JOB-11] a helper that outlasts --linger fails no job on a read-only mount", async () => {
  const job = await start(`(${WAIT}) &`, ["--linger", "0s", "--ro"]);
  expect(await job.result()).toEqual({ status: 0, stderr: expect.stringMatching(/unmounting while process \d+/) });
  job.proceed();
  expect([isMounted(job.path), mountProcesses(job.path)]).toEqual([false, []]);
});

test("[JOB-11] a killed mount stays too, so that a late write fails", async () => {
  const late = `(until [ -e "$2/late" ] || [ ! -d "$2" ]; do sleep 0.05; done; touch "$1/bare" 2> "$2/error"; touch "$2/done") &`;
  const job = await start(`${late} ${WAIT}`, ["--linger", "0s", ...ownCacheArguments()]);
  await untilDead(killClient(job.path));
  job.proceed();
  expect(await job.result()).toEqual({ status: 125, stderr: expect.stringContaining("unflushed data is lost; still mounted") });
  writeFileSync(join(job.local, "late"), "");
  await until(() => existsSync(join(job.local, "done")), "the late write");
  await runOk(KISEKI, ["umount", job.path]);
  expect([readFileSync(join(job.local, "error"), "utf8"), readdirSync(job.path)]).toEqual([expect.stringContaining("not connected"), []]);
});

test.each([
  ["is idle", "true", 0],
  ["has a file open", 'exec 5< "$0/copied"', 1],
])("[OUTAGE-5] a copy in another mount namespace keeps the mount only for its open files: it %s", async (_, use, processes) => {
  const job = await start(`echo early > "$1/copied"; ${WAIT}`, ownCacheArguments());
  const script = `${use}; echo; exec sleep 600`;
  const container = Bun.spawn(["unshare", "--mount", "bash", "-c", script, job.path], { stdout: "pipe" });
  try {
    await container.stdout.getReader().read();
    job.proceed();
    expect(await job.result()).toEqual({ status: 0, stderr: processes === 0 ? "" : expect.stringContaining("flushed and detached") });
    expect(mountProcesses(job.path)).toHaveLength(processes);
  } finally {
    container.kill();
    await container.exited;
  }
  await until(() => mountProcesses(job.path).length === 0, "the mount's end");
});

test("a mount that died with its supervisor gives 125, although the command succeeded", async () => {
  const job = await start(`echo x > "$1/doomed"; ${WAIT}`, ownCacheArguments());
  await untilDead(killClient(job.path));
  job.proceed();
  expect(await job.result()).toEqual({ status: 125, stderr: expect.stringContaining("exit status was 0") });
  expect(isMounted(job.path)).toBe(false);
});

test("after kill -9 of kiseki run the mount obeys signals again", async () => {
  const job = await start(WAIT);
  process.kill(-job.pid, "SIGKILL");
  await job.result();
  for (const pid of mountProcesses(job.path)) process.kill(pid, "SIGTERM");
  await until(() => mountProcesses(job.path).length === 0, "the mount's end");
  expect(readdirSync(job.path)).toEqual([]);
});

test("the flush survives signals and waits for a node that returns; past --flush-timeout it gives 125 and keeps the data", async () => {
  const patient = await start(WAIT, ["--flush-timeout", "10m"]);
  const hasty = await start(WAIT, ["--flush-timeout", "1s"]);
  // The data is buffered by another process: the commands' own close() would wait for the node, and leave nothing to the flush.
  const program = `
import sys
files = [open(path, "wb", 0) for path in sys.argv[1:]]
for word in ("before", "during"):
    for file in files: file.write(word.encode())
    input(word + "\\n")`;
  const writer = new Dialog("python3", ["-c", program, join(patient.path, "patient"), join(hasty.path, "hasty")]);
  expect(await writer.line()).toBe("before");
  await node.stop();
  try {
    writer.say("");
    expect(await writer.line()).toBe("during");
    for (const job of [patient, hasty]) job.proceed();
    expect(await hasty.result()).toEqual({ status: 125, stderr: expect.stringContaining("it stays mounted") });
    await until(() => readFileSync(join(patient.local, "stderr"), "utf8").includes("kiseki: flushing"), "the flush");
    process.kill(-patient.pid, "SIGTERM");
  } finally {
    await node.restart();
  }
  expect((await patient.result()).status).toBe(0);
  writer.say("");
  await writer.end();
  expect((await run(KISEKI, ["umount", hasty.path])).status).toBe(0);
  expect([await stored("patient"), await stored("hasty")]).toEqual(["beforeduring", "beforeduring"]);
});
