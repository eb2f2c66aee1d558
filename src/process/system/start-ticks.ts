/** A process's start time, which detects pid reuse, and how far the process has exited. */
import { readFileSync } from "node:fs";

/** Indexes of proc_pid_stat(5)'s fields, counted from the state. */
const STATE_AT = 0;
const THREADS_AT = 17;
const START_TICKS_AT = 19;

/** null: there is no such process. */
function statOf(pid: number): { isZombie: boolean; threads: number; startTicks: string | null } | null {
  try {
    // Read the main thread's entry, which has the same value: qemu-user fakes a process's own /proc/PID/stat.
    const stat = readFileSync(`/proc/${pid}/task/${pid}/stat`, "latin1");
    // The second field is the command's name in parentheses, and may itself hold any character.
    const fields = stat.slice(stat.lastIndexOf(")") + 2).split(" ");
    const isZombie = fields[STATE_AT] === "Z" || fields[STATE_AT] === "X";
    return { isZombie, threads: Number(fields[THREADS_AT]), startTicks: fields[START_TICKS_AT] ?? null };
  } catch {
    return null;
  }
}

/** When the process started, in clock ticks since boot; null when its main thread has exited. */
export function startTicksOf(pid: number): string | null {
  const stat = statOf(pid);
  // A zombie counts as exited. In a container it may never be reaped.
  return stat === null || stat.isZombie ? null : stat.startTicks;
}

/** Whether the main thread has exited. False when /proc cannot be read, which is no proof of death. */
export function isZombie(pid: number): boolean {
  return statOf(pid)?.isZombie === true;
}

/** Whether the main thread has exited, and another has not. */
export function isBlockedZombie(pid: number): boolean {
  const stat = statOf(pid);
  return stat?.isZombie === true && stat.threads > 1;
}

/** Whether any thread is left. The last one frees the process's memory, closes its files and leaves its cgroup. */
export function hasThreads({ pid, startTicks }: { readonly pid: number; readonly startTicks: string }): boolean {
  const stat = statOf(pid);
  return stat?.startTicks === startTicks && (!stat.isZombie || stat.threads > 1);
}
