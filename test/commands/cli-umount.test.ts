/** Ending a mount by kiseki umount, umount, fusermount3 or a signal, while the node is running, frozen or dead. */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { createHash } from "node:crypto";
import { chownSync, existsSync, mkdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { readMounts } from "#common/process/system/mountinfo.ts";
import { kiseki, mountArguments, mountpoint, ownCacheArguments } from "../support/cli.ts";
import { until } from "../support/deadline.ts";
import {
  allowWarnings,
  cleanEnvironment,
  cleanUp,
  isMounted,
  KISEKI,
  onCleanUp,
  run,
  runOk,
  TestNode,
  tempDirectory,
} from "../support/harness.ts";
import { mountProcessEnded, mountProcesses } from "../support/mount/mount-processes.ts";

/** With a running node, the process exits as soon as everything is flushed. */
const END_TIMEOUT_MS = 20_000;
/** Without a node, it tries to flush dirty data for half a minute. */
const HOPELESS_END_TIMEOUT_MS = 70_000;
/** Prints a line once its mount namespace has copies of this file's mounts. */
const CONTAINER = ["unshare", "--mount", "bash", "-c", "echo; exec sleep 600"];

let node: TestNode;
let args: string[];
let logFile: string;

beforeAll(async () => {
  node = await TestNode.start();
  logFile = join(tempDirectory("cli-"), "mount.log");
  args = [...(await mountArguments(node)), "--log-file", logFile];
});
afterAll(cleanUp);

async function mounted(): Promise<string> {
  const path = mountpoint();
  expect(await kiseki(["mount", path, ...args, ...ownCacheArguments()])).toEqual({ status: 0, stdout: "", stderr: "" });
  return path;
}

/** Reads an earlier mount's file through a new mount. */
async function readElsewhere(name: string): Promise<string> {
  const path = await mounted();
  const content = await runOk("cat", [join(path, name)]);
  expect((await kiseki(["umount", path])).status).toBe(0);
  return content;
}

const write = (path: string, name: string) => runOk("bash", ["-c", `seq 100000 > ${name}`], { cwd: path });

test("kiseki umount reports a complete flush, and the mount process has exited", async () => {
  const path = await mounted();
  await write(path, "flushed");
  expect(await kiseki(["umount", path])).toEqual({ status: 0, stdout: `${path}: flushed and unmounted\n`, stderr: "" });
  expect(isMounted(path)).toBe(false);
  expect(mountProcesses(path)).toEqual([]);
  expect((await readElsewhere("flushed")).split("\n").length).toBe(100_001);
  expect(await kiseki(["umount", path])).toMatchObject({ status: 1, stderr: expect.stringMatching(/^kiseki: .*not a kiseki mount.*\n$/) });
});

test("when kiseki umount returns, the mount's cgroup is empty", async () => {
  const path = await mounted();
  const group = join(readMounts().find(({ type }) => type === "cgroup2")?.mountpoint ?? "", `kiseki-test-${process.pid}`);
  mkdirSync(group);
  const { pid } = JSON.parse(await runOk(KISEKI, ["cache", "stats", path, "--json"]));
  writeFileSync(join(group, "cgroup.procs"), String(pid));
  // The more memory the process has, the longer its last thread outlives its main thread.
  await runOk("bash", ["-c", "head -c 200M /dev/zero > large"], { cwd: path });
  await runOk("bash", ["-c", '"$0" umount "$1" && rmdir "$2"', KISEKI, path, group]);
  expect(existsSync(group)).toBe(false);
});

test("kiseki umount of a busy mount fails with status 1; --lazy detaches it, and it ends with its last user", async () => {
  const path = await mounted();
  const user = Bun.spawn(["sleep", "600"], { cwd: path, env: cleanEnvironment() });
  try {
    const busy = await kiseki(["umount", path]);
    expect(busy.stderr).toMatch(/^kiseki: .*in use.*--lazy.*\n$/);
    expect(busy.status).toBe(1);
    expect(await runOk("ls", [path])).toContain("flushed");
    const lazy = await kiseki(["umount", "--lazy", path]);
    expect(lazy).toMatchObject({ status: 0, stderr: "" });
    expect(isMounted(path)).toBe(false);
    expect(mountProcesses(path)).toHaveLength(1);
  } finally {
    user.kill();
    await user.exited;
  }
  expect(await mountProcessEnded(path, END_TIMEOUT_MS)).toBe(true);
});

test("kiseki umount of a mount that is copied into another mount namespace names the holder, and does not hang", async () => {
  const path = await mounted();
  const container = Bun.spawn(CONTAINER, { env: cleanEnvironment(), stdout: "pipe" });
  try {
    await container.stdout.getReader().read();
    const { status, stdout } = await kiseki(["umount", path]);
    expect(stdout).toMatch(
      /: flushed and unmounted; process \d+ \(.*\) still has it in another mount namespace, and the mount ends with that namespace\n$/,
    );
    expect(status).toBe(0);
    expect(isMounted(path)).toBe(false);
  } finally {
    container.kill();
    await container.exited;
  }
  expect(await mountProcessEnded(path, END_TIMEOUT_MS)).toBe(true);
});

test("[OUTAGE-5] --disconnect ends a mount that another mount namespace has, also after an earlier unmount", async () => {
  const [path, detached] = [await mounted(), await mounted()];
  const container = Bun.spawn(CONTAINER, { env: cleanEnvironment(), stdout: "pipe" });
  try {
    await container.stdout.getReader().read();
    await write(path, "disconnected");
    await runOk("umount", [detached]);
    const results = await Promise.all([path, detached].map((each) => kiseki(["umount", "--disconnect", each])));
    expect(results).toMatchObject([
      { status: 0, stdout: `${path}: flushed and unmounted\n` },
      { status: 0, stdout: `${detached}: disconnected\n` },
    ]);
    expect([...mountProcesses(path), ...mountProcesses(detached)]).toEqual([]);
  } finally {
    container.kill();
    await container.exited;
  }
  expect((await readElsewhere("disconnected")).split("\n").length).toBe(100_001);
});

test("[OUTAGE-5] a mount that is stopped after its unmount leaves a later mount on the same directory alone", async () => {
  const path = await mounted();
  const container = Bun.spawn(CONTAINER, { env: cleanEnvironment(), stdout: "pipe" });
  try {
    await container.stdout.getReader().read();
    const [earlier = 0] = mountProcesses(path);
    await runOk("umount", [path]);
    expect((await kiseki(["mount", path, ...args, ...ownCacheArguments()])).status).toBe(0);
    process.kill(earlier, "SIGTERM");
    await until(() => !mountProcesses(path).includes(earlier), "the earlier mount's end");
  } finally {
    container.kill();
    await container.exited;
  }
  expect(await kiseki(["umount", path])).toMatchObject({ status: 0, stdout: `${path}: flushed and unmounted\n` });
});

const PROGRAMS = [
  ["umount", []],
  ["fusermount3", ["-u"]],
] as const;

for (const [program, options] of PROGRAMS) {
  test(`[WRITE-2] ${program}: written data is stored, and the mount process exits`, async () => {
    const path = await mounted();
    await write(path, `by ${program}`.replace(" ", "-"));
    expect((await run(program, [...options, path])).status).toBe(0);
    expect(isMounted(path)).toBe(false);
    expect(await mountProcessEnded(path, END_TIMEOUT_MS)).toBe(true);
    expect((await readElsewhere(`by-${program}`)).split("\n").length).toBe(100_001);
  });
}

for (const signal of ["SIGTERM", "SIGINT"] as const) {
  test(`${signal} flushes and unmounts a foreground mount, with exit status 0`, async () => {
    const path = mountpoint();
    const child = Bun.spawn([KISEKI, "mount", path, ...args, "--foreground"], {
      env: cleanEnvironment(),
      stdio: ["ignore", "ignore", "ignore"],
    });
    await until(() => isMounted(path));
    await write(path, signal);
    // An open file that was written and neither closed nor fsynced.
    const writer = Bun.spawn(["bash", "-c", `exec 3> ${signal}-open; echo unflushed >&3; echo; exec sleep 600`], {
      cwd: path,
      env: cleanEnvironment(),
      stdout: "pipe",
    });
    await writer.stdout.getReader().read();
    writer.kill("SIGKILL");
    await writer.exited;
    child.kill(signal);
    expect(await child.exited).toBe(0);
    expect(isMounted(path)).toBe(false);
    expect((await readElsewhere(signal)).split("\n").length).toBe(100_001);
    expect(await readElsewhere(`${signal}-open`)).toBe("unflushed\n");
  });
}

test("SIGTERM ends a background mount", async () => {
  const path = await mounted();
  await write(path, "background");
  process.kill(mountProcesses(path)[0] as number, "SIGTERM");
  expect(await mountProcessEnded(path, END_TIMEOUT_MS)).toBe(true);
  expect(isMounted(path)).toBe(false);
  expect((await readElsewhere("background")).split("\n").length).toBe(100_001);
});

test("SIGTERM with a file open cuts the application off and keeps its writes", async () => {
  allowWarnings("processes still have files open", "the mount ended with requests still in progress");
  const path = await mounted();
  const holder = Bun.spawn(["bash", "-c", `exec 3> ${path}/held; echo held >&3; echo; exec sleep 600`], {
    env: cleanEnvironment(),
    stdout: "pipe",
  });
  await holder.stdout.getReader().read();
  try {
    process.kill(mountProcesses(path)[0] as number, "SIGTERM");
    expect(await mountProcessEnded(path, HOPELESS_END_TIMEOUT_MS)).toBe(true);
    expect(isMounted(path)).toBe(false);
  } finally {
    holder.kill("SIGKILL");
    await holder.exited;
  }
  expect(await readElsewhere("held")).toBe("held\n");
});

test("[SHARE-6] with a frozen node, umount, fusermount3 -u, umount -l under a blocked writer, and SIGTERM still end a mount", async () => {
  const paths = [await mounted(), await mounted(), await mounted(), await mounted()] as const;
  for (const path of paths) await runOk("ls", [path]);
  node.freeze();
  try {
    expect(await run("umount", [paths[0]])).toMatchObject({ status: 0, stderr: "" });
    expect(await run("fusermount3", ["-u", paths[1]])).toMatchObject({ status: 0, stderr: "" });
    const command = ["bash", "-c", `echo x > ${paths[2]}/never`];
    const writer = Bun.spawn(command, { env: cleanEnvironment(), stdio: ["ignore", "ignore", "ignore"] });
    await Bun.sleep(200);
    expect((await run("umount", ["-l", paths[2]])).status).toBe(0);
    writer.kill("SIGKILL");
    await writer.exited;
    process.kill(mountProcesses(paths[3])[0] as number, "SIGTERM");
    for (const path of paths) {
      expect(await mountProcessEnded(path, HOPELESS_END_TIMEOUT_MS)).toBe(true);
      expect(isMounted(path)).toBe(false);
    }
  } finally {
    node.resume();
  }
});

test("with a dead node, umount and fusermount3 -u still end a mount, and kiseki umount --force discards unflushed data", async () => {
  const paths = [await mounted(), await mounted(), await mounted()] as const;
  await node.kill();
  expect((await run("umount", [paths[0]])).status).toBe(0);
  expect((await run("fusermount3", ["-u", paths[1]])).status).toBe(0);
  expect((await kiseki(["umount", "--force", paths[2]])).status).toBe(0);
  for (const path of paths) {
    expect(isMounted(path)).toBe(false);
    expect(await mountProcessEnded(path, HOPELESS_END_TIMEOUT_MS)).toBe(true);
  }
  await node.restart();
});

test("with unflushed data and no node, kiseki umount fails and keeps the data; --force reports the loss", async () => {
  const path = await mounted();
  const write = async (name: string) => {
    // The writer never closes the file, so the data stays buffered.
    const writer = Bun.spawn(["bash", "-c", `exec 3> ${path}/${name}; echo ${name} >&3; echo; exec sleep 600`], {
      env: cleanEnvironment(),
      stdout: "pipe",
    });
    await writer.stdout.getReader().read();
    return writer;
  };
  const writer = await write("kept");
  await node.kill();
  const refused = await kiseki(["umount", path]);
  expect(refused.stderr).toMatch(
    /^kiseki: .*no storage node has responded since .*; it stays mounted and keeps unflushed data.*--force.*\n$/m,
  );
  expect(refused.status).toBe(3);
  expect(isMounted(path)).toBe(true);
  await node.restart();
  writer.kill();
  await writer.exited;
  expect(await kiseki(["umount", path])).toMatchObject({ status: 0, stdout: `${path}: flushed and unmounted\n` });
  expect(await readElsewhere("kept")).toBe("kept\n");

  expect(await kiseki(["mount", path, ...args, ...ownCacheArguments()])).toMatchObject({ status: 0 });
  const loser = await write("lost");
  await node.kill();
  loser.kill();
  expect(await kiseki(["umount", "--force", path])).toMatchObject({
    status: 0,
    stdout: `${path}: unmounted; unflushed data is lost\n`,
  });
  await loser.exited;
  await node.restart();
});

test("[UPGRADE-2] commands name the release to install for a mount that is too old, and umount does not call it flushed", async () => {
  const path = await mounted();
  await runOk("sh", ["-c", 'echo kept > "$0/old"', path]);
  const control = join(tempDirectory("old-"), "control.sock");
  await using _older = Bun.serve({ unix: control, fetch: () => Response.json({ version: "0.9.0" }) });
  const file = `/run/kiseki/${createHash("sha256").update(path).digest("hex").slice(0, 32)}.json`;
  const entry = readFileSync(file, "utf8");
  writeFileSync(file, JSON.stringify({ ...JSON.parse(entry), control }));
  const tooOld = expect.stringMatching(/^kiseki: .*runs kiseki 0\.9\.0, which is too old; install 0\.10\.0.*\n$/);
  expect(await kiseki(["mount", "--replace", path])).toMatchObject({ status: 1, stderr: tooOld });
  expect(await kiseki(["status", path])).toMatchObject({ status: 1, stdout: expect.stringContaining("too old") });
  expect(await kiseki(["flush", path])).toMatchObject({ status: 0, stderr: tooOld });
  expect(await kiseki(["umount", path])).toMatchObject({ status: 0, stdout: `${path}: unmounted\n`, stderr: tooOld });
  const again = await mounted();
  expect(await runOk("cat", [join(again, "old")])).toBe("kept\n");
  await runOk(KISEKI, ["umount", again]);
});

test("[HOST-1] umount --force as root kills only a verified mount process, whichever pid a user's file names", async () => {
  const NOBODY = 65_534;
  const forged = `/run/user/${NOBODY}/kiseki`;
  mkdirSync(forged, { recursive: true });
  const remove = () => rmSync(`/run/user/${NOBODY}`, { recursive: true, force: true });
  const victim = Bun.spawn(["sleep", "600"], { env: cleanEnvironment() });
  onCleanUp({ end: remove, endNow: remove });
  try {
    for (const pid of [victim.pid, node.pid]) {
      const path = await mounted();
      const name = `${createHash("sha256").update(path).digest("hex").slice(0, 32)}.json`;
      const entry = JSON.parse(readFileSync(join("/run/kiseki", name), "utf8"));
      rmSync(join("/run/kiseki", name));
      // Another user's file that names a root process, with the correct start time.
      const startTicks = readFileSync(`/proc/${pid}/stat`, "latin1").split(") ")[1]?.split(" ")[19];
      writeFileSync(join(forged, name), JSON.stringify({ ...entry, pid, startTicks }));
      chownSync(join(forged, name), NOBODY, NOBODY);
      // Root must not replace a mount as directed by such a file, or by the process that listens on its socket.
      expect(await kiseki(["mount", "--replace", path])).toMatchObject({
        status: 1,
        stderr: `kiseki: ${path}: mounted by user ${NOBODY}; replace it as that user\n`,
      });
      expect(await kiseki(["umount", "--force", path])).toMatchObject({
        status: 0,
        stderr: `kiseki: process ${pid} was not killed: it does not belong to the owner of the mount's runtime file\n`,
      });
      expect(isMounted(path)).toBe(false);
      expect(await mountProcessEnded(path, END_TIMEOUT_MS)).toBe(true);
    }
    expect([victim.exitCode, victim.signalCode]).toEqual([null, null]);
    expect(await readElsewhere("flushed")).toContain("100000");
  } finally {
    victim.kill();
    await victim.exited;
  }
});
