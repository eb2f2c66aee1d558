/** A process's start time, which detects pid reuse, and how far the process has exited. */
import { LibcError } from "#ffi/libc/errors.ts";
import { pidfdClose, pidfdHasExited, pidfdOpen } from "#ffi/libc/pidfd.ts";
import { procStat } from "./proc-files.ts";

/** The start time of a process that runs but is not in /proc. hidepid hides a user's own non-dumpable processes, as kiseki's are. */
export const HIDDEN = "";

/** A process's state from /proc, or null if there is no such process. */
function statOf(pid: number): { isZombie: boolean; threads: number; startTicks: string | null } | null {
  // Read the main thread's entry, which has the same value: qemu-user fakes a process's own /proc/PID/stat.
  const stat = procStat(`${pid}/task/${pid}`);
  return stat && { ...stat, isZombie: stat.state === "Z" || stat.state === "X" };
}

/** Whether this user has a process with this pid, judged without /proc. */
function isOwnProcess(pid: number): boolean {
  try {
    process.kill(pid, 0);
  } catch {
    return false;
  }
  try {
    const pidfd = pidfdOpen(pid);
    const hasExited = pidfdHasExited(pidfd);
    pidfdClose(pidfd);
    return !hasExited;
  } catch (error) {
    if (!(error instanceof LibcError)) throw error;
    // Before Linux 5.3. Such a kernel does not hide a zombie.
    return true;
  }
}

/** When the process started, in clock ticks since boot, or HIDDEN; null when its main thread has exited. */
export function startTicksOf(pid: number): string | null {
  const stat = statOf(pid);
  if (stat === null) return pid > 0 && isOwnProcess(pid) ? HIDDEN : null;
  // A zombie counts as exited. In a container it may never be reaped.
  return stat.isZombie ? null : stat.startTicks;
}

/** Whether the process that had this start time still runs. A hidden one is judged by its pid alone. */
export function isRunning({ pid, startTicks }: { readonly pid: number; readonly startTicks: string }): boolean {
  const now = startTicksOf(pid);
  return now !== null && (now === startTicks || now === HIDDEN || startTicks === HIDDEN);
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
