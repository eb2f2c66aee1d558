/** /proc/PID/status of the thread that has sent a FUSE request (proc_pid_status(5)). */
import { readFileSync, readlinkSync } from "node:fs";

/** The words of a field, such as "Groups". */
type StatusField = (name: string) => string[];

/**
 * The fields of /proc/PID/status, or null if the thread has ended, is hidden, or is in another pid namespace; or /proc belongs to another
 * one, and so shows another thread.
 */
export function threadStatus(pid: number): StatusField | null {
  try {
    if (pid === 0 || readlinkSync("/proc/self") !== String(process.pid)) return null;
    const status = readFileSync(`/proc/${pid}/status`, "latin1");
    return (name) => new RegExp(`\\n${name}:([^\\n]*)`).exec(status)?.[1]?.match(/\S+/g) ?? [];
  } catch {
    return null;
  }
}
