import { readFileSync } from "node:fs";

/** write, writev, pwrite64, pwritev, pwritev2 and io_submit. */
const WRITE_SYSCALLS = process.arch === "x64" ? [1, 20, 18, 296, 328, 209] : [64, 66, 68, 70, 287, 2];
/** The kernel names the call only once the thread sleeps. One that has just sent a request may first wait this long for a CPU. */
const RUNNING_MAX_MS = 500;

/** Whether a thread sleeps in a system call that writes. Also false if this process may not trace it, or cannot see it. */
export function isSeenInWrite(pid: number): boolean {
  try {
    for (let waitedMs = 0; ; waitedMs++) {
      const call = readFileSync(`/proc/${pid}/syscall`, "latin1");
      if (!call.startsWith("running") || waitedMs >= RUNNING_MAX_MS) return WRITE_SYSCALLS.includes(Number.parseInt(call, 10));
      Bun.sleepSync(1);
    }
  } catch {
    return false;
  }
}
