/** Whether a process still holds its files and locks. */
import { readFileSync } from "node:fs";

/**
 * True until the last thread has exited. /proc shows a zombie as soon as the main thread has, and the others may still be in disk I/O.
 * A zombie without threads is not running: an init process in a container may never reap it.
 */
export function isRunning(pid: number): boolean {
  try {
    return !/^State:\t[ZX].*^Threads:\t[01]$/ms.test(readFileSync(`/proc/${pid}/status`, "utf8"));
  } catch {
    return false;
  }
}
