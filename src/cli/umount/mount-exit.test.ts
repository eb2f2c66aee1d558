// @needs python3
import { expect, test } from "bun:test";
import { readFileSync } from "node:fs";
import { hasThreads, startTicksOf } from "#common/process/system/start-ticks.ts";
import { until } from "#test/support/deadline.ts";
import { untilEnded } from "./mount-exit.ts";

/** The main thread exits after one line of input, and the other thread 200 ms after the next. */
const LINGERING_THREAD = `
import ctypes, os, sys, threading, time
def linger():
    sys.stdin.readline(); time.sleep(0.2); os._exit(0)
print(flush=True); sys.stdin.readline()
threading.Thread(target=linger).start()
ctypes.CDLL(None).pthread_exit(None)
`;

test.each(["process", "supervisor"])("the wait for a mount's %s lasts until its last thread has exited", async (role) => {
  const child = Bun.spawn(["python3", "-c", LINGERING_THREAD], { stdin: "pipe", stdout: "pipe" });
  try {
    await child.stdout.getReader().read();
    const lingering = { pid: child.pid, startTicks: startTicksOf(child.pid) ?? "" };
    child.stdin.write("\n");
    await until(() => startTicksOf(child.pid) === null);
    expect(readFileSync(`/proc/${child.pid}/status`, "latin1")).toMatch(/^Threads:\t2$/m);
    expect([hasThreads(lingering), hasThreads({ ...lingering, startTicks: "1" })]).toEqual([true, false]);
    const processes = role === "process" ? { ...lingering, keeper: null } : { pid: child.pid, startTicks: "1", keeper: lingering };
    const entry = { mountpoint: "/mnt", control: null, credentials: null, cacheDir: null, subdir: "/", snapshot: null, ...processes };
    child.stdin.write("\n");
    expect(await untilEnded(entry, null)).toBeNull();
    expect(hasThreads(lingering)).toBe(false);
  } finally {
    child.kill("SIGKILL");
    await child.exited;
  }
});
