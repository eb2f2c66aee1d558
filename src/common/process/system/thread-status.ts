/** /proc/PID/status of the thread that has sent a FUSE request (proc_pid_status(5)). */
import { readlinkSync } from "node:fs";
import { orDefault } from "#common/or-default.ts";
import { procStatus, type StatusField } from "./proc-files.ts";

/**
 * The fields of /proc/PID/status, or null if the thread has ended, is hidden, or is in another pid namespace; or /proc belongs to another
 * one, and so shows another thread.
 */
export function threadStatus(pid: number): StatusField | null {
  return pid === 0 || orDefault(null, () => readlinkSync("/proc/self")) !== String(process.pid) ? null : procStatus(pid);
}
