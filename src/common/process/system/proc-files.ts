/** Reads the files of /proc. A `task` is a directory there: a pid, "self", or "PID/task/TID". */
import { readFileSync } from "node:fs";
import { orDefault } from "#common/or-default.ts";

/** The words of a field of proc_pid_status(5), such as "Groups". */
export type StatusField = (name: string) => string[];

/** Some fields of proc_pid_stat(5). */
type ProcStat = Readonly<Record<"name" | "state" | "startTicks", string> & Record<"parent" | "group" | "flags" | "threads", number>>;

/** The text of a file in /proc or /sys, or "" if it cannot be read. */
export function kernelText(path: string, encoding: BufferEncoding = "latin1"): string {
  return orDefault("", () => readFileSync(path, encoding));
}

/** The task's `status` file, or null if the task has ended or is hidden. */
export function procStatus(task: number | string): StatusField | null {
  const status = kernelText(`/proc/${task}/status`);
  return status === "" ? null : (name) => new RegExp(`\\n${name}:([^\\n]*)`).exec(status)?.[1]?.match(/\S+/g) ?? [];
}

/** The task's `stat` file, or null if the task has ended or is hidden. */
export function procStat(task: number | string): ProcStat | null {
  // The name may itself hold parentheses and any other character, so it ends at the last parenthesis.
  const [, name, rest] = /^\d+ \((.*)\) (.*)/s.exec(kernelText(`/proc/${task}/stat`, "utf8")) ?? [];
  if (name === undefined || rest === undefined) return null;
  const fields = rest.split(" ");
  // The man page numbers the fields from 1, and the state is its third.
  const field = (number: number): string => fields[number - 3] ?? "";
  const [parent, group, flags, threads] = [Number(field(4)), Number(field(5)), Number(field(9)), Number(field(20))];
  return { name, state: field(3), parent, group, flags, threads, startTicks: field(22) };
}
