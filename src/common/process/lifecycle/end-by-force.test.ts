// @needs root
import { afterAll, afterEach, beforeEach, expect, test } from "bun:test";
import { chownSync, mkdtempSync, rmSync, symlinkSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import type { MountEntry } from "../system/mountinfo.ts";
import { startTicksOf } from "../system/start-ticks.ts";
import { askToStop, endByForce } from "./end-by-force.ts";
import { type RuntimeEntry, runtimeEntrySchema } from "./runtime-file.ts";

const NOBODY = 65_534;
const ROOTS_MOUNT = { mountpoint: "/mnt", type: "fuse.kiseki", superOptions: "rw,user_id=0,group_id=0" } as MountEntry;
/** It runs this executable, as a mount does. SIGUSR2 and the end of its input give different exit statuses. */
const PROGRAM = 'process.on("SIGUSR2", () => process.exit(7)); console.log(); await Bun.stdin.text(); await Bun.sleep(20);';
const STOPPED = 7;

const directory = mkdtempSync(join(tmpdir(), "end-by-force-"));
const path = join(directory, "entry.json");
let child: Bun.Subprocess<"pipe", "pipe">;
let entry: RuntimeEntry;

const file = (content: object): void => writeFileSync(path, JSON.stringify(content));

/** 0 if the process got no signal. */
async function outcome(): Promise<number | string> {
  await child.stdin.end();
  const status = await child.exited;
  return child.signalCode ?? status;
}

beforeEach(async () => {
  child = Bun.spawn([process.execPath, "--eval", PROGRAM], { stdin: "pipe", stdout: "pipe" });
  await child.stdout.getReader().read();
  entry = runtimeEntrySchema.parse({ mountpoint: "/mnt", pid: child.pid, startTicks: startTicksOf(child.pid) });
});
afterEach(async () => {
  await outcome();
  rmSync(path, { force: true });
});
afterAll(() => rmSync(directory, { recursive: true }));

test("a process that its user's runtime file names is stopped", async () => {
  file(entry);
  expect(askToStop(entry, path, null)).toBeNull();
  expect(await child.exited).toBe(STOPPED);
});

test("a supervisor that the runtime file names is killed, also if its mount's process has exited", async () => {
  const supervised = { ...entry, startTicks: "1", keeper: { pid: entry.pid, startTicks: entry.startTicks } };
  file(supervised);
  expect(endByForce(supervised, path, ROOTS_MOUNT)).toBeNull();
  expect(await outcome()).toBe("SIGKILL");
});

test("[HOST-1] a process whose runtime file was just deleted gets no signal, and stopping it is no failure", async () => {
  expect([askToStop(entry, path, ROOTS_MOUNT), askToStop(entry, path, null)]).toEqual([null, null]);
  expect(endByForce(entry, path, ROOTS_MOUNT)).toBe("the mount's runtime file no longer names it");
  expect(await outcome()).toBe(0);
});

test("[HOST-1] a file of the process's user vouches only for the process and the mountpoint that it names", async () => {
  for (const other of [{ pid: process.pid }, { startTicks: "1" }, { mountpoint: "/other" }]) {
    file({ ...entry, ...other });
    expect(endByForce(entry, path, ROOTS_MOUNT)).toBe("the mount's runtime file no longer names it");
    expect(askToStop(entry, path, ROOTS_MOUNT)).toBeNull();
  }
  expect(await outcome()).toBe(0);
});

test("[HOST-1] neither another user's file nor a symbolic link vouches for a process", async () => {
  file(entry);
  symlinkSync(path, join(directory, "link"));
  expect(askToStop(entry, join(directory, "link"), ROOTS_MOUNT)).toBe("the mount's runtime file cannot be read");
  chownSync(path, NOBODY, NOBODY);
  expect(askToStop(entry, path, ROOTS_MOUNT)).toBe("it does not belong to the owner of the mount's runtime file");
  expect(await outcome()).toBe(0);
});

test("a process that has exited counts as ended, also if another user's process has its pid", async () => {
  const former = { ...entry, startTicks: "1" };
  file(former);
  chownSync(path, NOBODY, NOBODY);
  expect([askToStop(former, path, null), endByForce(former, path, ROOTS_MOUNT)]).toEqual([null, null]);
  expect(await outcome()).toBe(0);
  expect([askToStop(entry, path, null), endByForce(entry, path, ROOTS_MOUNT)]).toEqual([null, null]);
});
