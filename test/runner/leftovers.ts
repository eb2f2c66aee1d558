/** Finds and kills the processes that a test file left behind. */
import { readdirSync, readFileSync } from "node:fs";

/** Set to the file's temporary directory. Every process that the file starts inherits it. */
export const MARK = "KISEKI_TEST_FILE_RUN";
/** A process that was signalled as its test ended needs a moment to exit on a loaded machine. */
const EXIT_GRACE_MS = 5_000;
const POLL_MS = 50;

/** Returns "" for a process that has exited or belongs to another user. */
export function readProc(pid: number, file: string): string {
  try {
    return readFileSync(`/proc/${pid}/${file}`, "latin1");
  } catch {
    return "";
  }
}

export function markedProcesses(directory: string): number[] {
  return readdirSync("/proc")
    .filter((name) => /^\d+$/.test(name))
    .map(Number)
    .filter((pid) => readProc(pid, "environ").split("\0").includes(`${MARK}=${directory}`));
}

/** Kills the processes marked with `directory` that outlive the grace period. Returns their command lines. */
export async function killLeftProcesses(directory: string, graceMs = EXIT_GRACE_MS): Promise<string[]> {
  const deadline = performance.now() + graceMs;
  while (markedProcesses(directory).length > 0 && performance.now() < deadline) await Bun.sleep(POLL_MS);
  const commands = markedProcesses(directory).map((pid) => readProc(pid, "cmdline").replaceAll("\0", " ").trim());
  // A supervisor can start a new process between the listing and the kill. A process in uninterruptible sleep never goes.
  const killDeadline = performance.now() + EXIT_GRACE_MS;
  for (let pids = markedProcesses(directory); pids.length > 0 && performance.now() < killDeadline; pids = markedProcesses(directory)) {
    for (const pid of pids) {
      try {
        process.kill(pid, "SIGKILL");
      } catch {
        // It has exited since the listing.
      }
    }
    await Bun.sleep(POLL_MS);
  }
  return commands;
}
