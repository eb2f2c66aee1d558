import { readdirSync, readFileSync } from "node:fs";

/** USER_HZ is 100 on every supported architecture. */
const TICK_MICROSECONDS = 10_000;
/** The place of utime among the fields after the command's name, see proc(5). stime follows it. */
const USER_TIME_FIELD = 11;

/** CPU time of a process, in microseconds. Unlike a sum over its threads, it includes those that have exited. */
export function cpuMicroseconds(pid: number): number {
  return microsecondsIn(`/proc/${pid}/stat`);
}

export function mainThreadMicroseconds(pid: number): number {
  return threadMicroseconds(pid, String(pid));
}

/** Exact to the nanosecond, for times below a tick. The time of a thread that exits between two calls is lost. */
export function livingThreadsMicroseconds(pid: number): number {
  return readdirSync(`/proc/${pid}/task`).reduce((sum, thread) => sum + threadMicroseconds(pid, thread), 0);
}

function threadMicroseconds(pid: number, thread: string): number {
  return Number.parseInt(readFileSync(`/proc/${pid}/task/${thread}/schedstat`, "utf8"), 10) / 1_000;
}

function microsecondsIn(path: string): number {
  const stat = readFileSync(path, "utf8");
  const fields = stat.slice(stat.lastIndexOf(")") + 2).split(" ");
  return (Number(fields[USER_TIME_FIELD]) + Number(fields[USER_TIME_FIELD + 1])) * TICK_MICROSECONDS;
}
