import { readdirSync, readFileSync } from "node:fs";

/** USER_HZ is 100 on every supported architecture. */
const TICK_MICROSECONDS = 10_000;
/** The place of utime among the fields after the command's name, see proc(5). stime, cutime and cstime follow it. */
const USER_TIME_FIELD = 11;

/** CPU time of a process, in microseconds. Unlike a sum over its threads, it includes those that have exited. */
export function cpuMicroseconds(pid: number): number {
  return sumOfTimes(pid, 2);
}

/** CPU time of a process and of the children that it has waited for, in microseconds. */
export function withChildrenMicroseconds(pid: number): number {
  return sumOfTimes(pid, 4);
}

export function mainThreadMicroseconds(pid: number): number {
  return threadMicroseconds(pid, String(pid));
}

/** Exact to the nanosecond, for times below a tick. The time of a thread that exits between two calls is lost. */
export function livingThreadsMicroseconds(pid: number): number {
  return [...microsecondsByThread(pid).values()].reduce((sum, time) => sum + time, 0);
}

export function microsecondsByThread(pid: number): Map<string, number> {
  const times = new Map<string, number>();
  for (const thread of readdirSync(`/proc/${pid}/task`)) {
    try {
      times.set(thread, threadMicroseconds(pid, thread));
    } catch {
      // The thread has exited since the listing.
    }
  }
  return times;
}

function threadMicroseconds(pid: number, thread: string): number {
  return Number.parseInt(readFileSync(`/proc/${pid}/task/${thread}/schedstat`, "utf8"), 10) / 1_000;
}

function sumOfTimes(pid: number, count: number): number {
  const stat = readFileSync(`/proc/${pid}/stat`, "utf8");
  const fields = stat.slice(stat.lastIndexOf(")") + 2).split(" ");
  return fields.slice(USER_TIME_FIELD, USER_TIME_FIELD + count).reduce((sum, ticks) => sum + Number(ticks), 0) * TICK_MICROSECONDS;
}
