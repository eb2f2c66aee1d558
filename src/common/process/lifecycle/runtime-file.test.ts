// @needs python3
import { expect, test } from "bun:test";
import { existsSync, readFileSync, rmSync } from "node:fs";
import { until } from "#test/support/deadline.ts";
import { isRunning } from "../system/start-ticks.ts";
import {
  findRuntimeEntry,
  removeDeadRuntimeFiles,
  removeRuntimeEntry,
  runtimeEntries,
  runtimeSocketPath,
  writeRuntimeEntry,
} from "./runtime-file.ts";

test("a mount is found by its mountpoint until its process takes the entry back", () => {
  const mountpoint = `/nonexistent/${crypto.randomUUID()}`;
  writeRuntimeEntry(mountpoint, "/socket");
  const entry = findRuntimeEntry(mountpoint);
  expect(entry).toMatchObject({ mountpoint, pid: process.pid, control: "/socket" });
  expect(findRuntimeEntry(`${mountpoint}x`)).toBeNull();
  expect(runtimeEntries().map((one) => one.mountpoint)).toContain(mountpoint);
  removeRuntimeEntry();
  expect(findRuntimeEntry(mountpoint)).toBeNull();
});

test("a socket that listens stays, though its pid exists only in another pid namespace", async () => {
  const ABOVE_PID_MAX = 2 ** 22 + 1;
  const path = runtimeSocketPath(`/nonexistent/${crypto.randomUUID()}`).replace(/\d+\.sock$/, `${ABOVE_PID_MAX}.sock`);
  const server = Bun.listen({ unix: path, socket: { data() {} } });
  try {
    await removeDeadRuntimeFiles();
    expect(existsSync(path)).toBe(true);
  } finally {
    server.stop(true);
    rmSync(path, { force: true });
  }
});

test("a pid that was used again is not the mount's process", () => {
  expect(isRunning({ pid: process.pid, startTicks: "1" })).toBe(false);
});

test("a process that has ended is not running, though nobody has waited for it", async () => {
  // The parent is not a shell, which reaps its children between two commands.
  const program = "import os, time; pid = os.fork(); pid or os._exit(0); os.write(1, b'%d' % pid); time.sleep(60)";
  const parent = Bun.spawn(["python3", "-c", program], { stdout: "pipe" });
  try {
    const reader = parent.stdout.getReader();
    const pid = Number(new TextDecoder().decode((await reader.read()).value));
    const fieldsOf = () => readFileSync(`/proc/${pid}/stat`, "latin1").split(" ");
    await until(() => fieldsOf()[2] === "Z");
    expect(isRunning({ pid, startTicks: fieldsOf()[21] ?? "" })).toBe(false);
  } finally {
    parent.kill();
    await parent.exited;
  }
});
