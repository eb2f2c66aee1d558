/** Commands judge a mount by asking it, wherever its runtime file is, and whether or not they see its process. */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { chmodSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { dirname, join } from "node:path";
import { findRuntimeFile } from "#common/process/lifecycle/runtime-file.ts";
import { kiseki, mountArguments, mountpoint, ownCacheArguments } from "../support/cli.ts";
import { until } from "../support/deadline.ts";
import { cleanUp, isMounted, KISEKI, run, runOk, TestNode, tempDirectory } from "../support/harness.ts";
import { mountProcesses } from "../support/mount/mount-processes.ts";

let node: TestNode;
let args: string[];

beforeAll(async () => {
  node = await TestNode.start();
  args = [...(await mountArguments(node)), "--log-file", join(tempDirectory("cli-"), "mount.log")];
});
afterAll(cleanUp);

async function mounted(...options: string[]): Promise<string> {
  const path = mountpoint();
  chmodSync(dirname(path), 0o755);
  await runOk(KISEKI, ["mount", path, ...args, ...ownCacheArguments(), ...options]);
  return path;
}

/** As from outside the mount's container: with an empty /run, and without a view of its processes. */
function fromOutside(...command: string[]): ReturnType<typeof run> {
  const script = 'mount -t tmpfs none /run && exec "$@"';
  return run("unshare", ["--mount", "--pid", "--fork", "--mount-proc", "sh", "-c", script, "sh", KISEKI, ...command]);
}

const asNobody = (...command: string[]) =>
  run("bash", ["-c", 'exec setpriv --reuid=65534 --regid=65534 --clear-groups /proc/self/fd/9 "$@" 9< "$0"', KISEKI, ...command]);

test("[HOST-6] without the runtime directory, status reports an outage, and umount refuses to drop unflushed data", async () => {
  const path = await mounted("-o", "allow_other");
  const { status, stdout } = await fromOutside("status", path);
  expect([status, stdout.replace(/^ {2}sync +reaches this mount.*\n/m, "SYNC")]).toEqual([0, `${path}  ok\nSYNC`]);
  expect((await fromOutside("mount", "--replace", path)).stderr).toContain("has no control socket here");
  await runOk("bash", ["-c", "mkdir d; echo one > d/a"], { cwd: path });
  node.freeze();
  try {
    await runOk("bash", ["-c", "echo result > d/b"], { cwd: path });
    expect(await fromOutside("umount", path)).toMatchObject({ status: 3, stderr: expect.stringContaining("it stays mounted") });
    const unwell = { status: 1, stdout: expect.stringMatching(/NOT WELL\n {2}problem +no storage node since/) };
    expect(await fromOutside("status", path)).toMatchObject(unwell);
    expect(await asNobody("status", path)).toMatchObject(unwell);
  } finally {
    node.resume();
  }
  await until(async () => (await kiseki(["status", path])).status === 0, "the mount to reconnect");
  expect(await fromOutside("umount", path)).toMatchObject({ status: 0, stdout: `${path}: flushed and unmounted\n` });
  expect((await kiseki(["umount", "--force", path])).status).toBe(0);
  expect(await runOk(KISEKI, ["run", path, ...args, "--", "cat", join(path, "d/b")])).toBe("result\n");
});

test("[HOST-6] status says neither ok of a mount that it cannot ask, nor of one whose directory is gone", async () => {
  const path = await mounted();
  expect((await asNobody("status", path)).stdout).toStartWith(`${path}  unknown\n`);
  await runOk("mkdir", [join(path, "top")]);
  const below = await mounted("-o", "subdir=/top");
  await runOk("bash", ["-c", "rmdir top; sync ."], { cwd: path });
  const gone = { status: 1, stdout: expect.stringMatching(/NOT WELL\n {2}problem +the mounted directory or its namespace was deleted/) };
  expect(await kiseki(["status", below])).toMatchObject(gone);
  expect(await fromOutside("status", below)).toMatchObject(gone);
  for (const point of [below, path]) await runOk(KISEKI, ["umount", point]);
});

test("[HOST-6] a runtime file that names another mount's process misleads neither --replace nor umount --force", async () => {
  const [path, other] = [await mounted(), await mounted()];
  const [own, foreign] = [findRuntimeFile(path), findRuntimeFile(other)];
  const pidOf = async (point: string) => JSON.parse(await runOk(KISEKI, ["status", point, "--json"])).pid;
  // As a mount of the same path in another mount namespace leaves it.
  const overwrite = () => writeFileSync(own.path, JSON.stringify({ ...JSON.parse(readFileSync(foreign.path, "utf8")), mountpoint: path }));
  overwrite();
  expect(await pidOf(path)).toBe(own.entry.pid);
  await runOk(KISEKI, ["mount", "--replace", path]);
  expect(await pidOf(path)).not.toBeOneOf([own.entry.pid, foreign.entry.pid]);
  await until(() => !mountProcesses(path).includes(own.entry.pid), "the replaced process to exit");
  overwrite();
  expect(await kiseki(["umount", "--force", path])).toMatchObject({ status: 0, stdout: `${path}: unmounted; unflushed data is lost\n` });
  expect(mountProcesses(path)).toEqual([]);
  expect(await pidOf(other)).toBe(foreign.entry.pid);
  rmSync(own.path, { force: true });
  await runOk(KISEKI, ["umount", other]);
});

test("[HOST-6] umount of a bind mount flushes, and leaves the original running", async () => {
  const [path, copy] = [await mounted(), mountpoint()];
  await runOk("mount", ["--bind", path, copy]);
  expect(await kiseki(["umount", copy])).toEqual({ status: 0, stdout: `${copy}: flushed and unmounted\n`, stderr: "" });
  expect(isMounted(path)).toBe(true);
  await runOk(KISEKI, ["umount", path]);
});

test("[CRASH-1] commands wait while the mount process is being restarted", async () => {
  const path = await mounted();
  const { pid, keeper: supervisor } = findRuntimeFile(path).entry;
  process.kill(supervisor.pid, "SIGSTOP");
  process.kill(pid, "SIGKILL");
  await until(() => findRuntimeFile(path) === null, "the mount process to die");
  const commands = [
    ["snapshot", "create", path, "during"],
    ["cache", "stats", path],
    ["quota", path],
    ["du", path],
  ];
  const results = Promise.all(commands.map((command) => kiseki(command)));
  const hex = Buffer.from(path).toString("hex");
  const waiting = async () => Number((await run("pgrep", ["-cf", `mount-report ${hex}`])).stdout);
  await until(async () => (await waiting()) >= 3, "the commands to wait for the mount").finally(() =>
    process.kill(supervisor.pid, "SIGCONT"),
  );
  expect((await results).map(({ status, stderr }) => [status, stderr])).toEqual(commands.map(() => [0, ""]));
  await runOk(KISEKI, ["umount", path]);
});
