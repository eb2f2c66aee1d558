/** Finds a mount's processes by their command lines. */

import { readdirSync, readFileSync } from "node:fs";
import { DEADLINE_MS } from "../deadline.ts";
import { isRunning } from "../is-running.ts";
import { signalQuietly } from "../warnings/signals.ts";
import { allowWarnings } from "../warnings/warnings.ts";

const EXIT_POLL_MS = 20;
/** The subcommand that starts a mount's supervisor. */
const SUPERVISOR = "mount-keeper";
const LISTER = "mount-lister";
const PROBE = "mount-probe";

/** Pids of living processes that serve a mount of exactly this directory. */
export function mountProcesses(path: string): number[] {
  return processesOf(path, (command) => ![SUPERVISOR, LISTER, PROBE].includes(command));
}

export function supervisorProcesses(path: string): number[] {
  return processesOf(path, (command) => command === SUPERVISOR);
}

export function probeProcesses(path: string): number[] {
  return processesOf(path, (command) => command === PROBE);
}

export function listerProcesses(path: string): number[] {
  return processesOf(path, (command) => command === LISTER);
}

/** kill -9 of both the mount process and its supervisor, as in a crash of the whole client. Returns their pids. */
export function killClient(path: string): number[] {
  // The mount process may notice the first death before its own.
  allowWarnings("the supervisor of this mount has died");
  const pids = [...supervisorProcesses(path), ...mountProcesses(path)];
  for (const pid of pids)
    try {
      signalQuietly(pid, "SIGKILL");
    } catch {
      // It has already exited.
    }
  return pids;
}

/** Waits for killed processes to exit. */
export async function untilDead(pids: readonly number[]): Promise<void> {
  const deadline = performance.now() + DEADLINE_MS;
  while (pids.some(isRunning) && performance.now() < deadline) await Bun.sleep(EXIT_POLL_MS);
}

function processesOf(path: string, isWanted: (command: string) => boolean): number[] {
  return readdirSync("/proc")
    .filter((name) => /^\d+$/.test(name))
    .map(Number)
    .filter((pid) => {
      try {
        const [, command, directory] = readFileSync(`/proc/${pid}/cmdline`, "utf8").split("\0");
        // A zombie has no command line.
        return command?.startsWith("mount") === true && directory === path && isWanted(command);
      } catch {
        return false; // it has exited since the listing
      }
    });
}

/** Waits until this directory has neither a mount process nor a supervisor. Returns false if that takes longer than `timeoutMs`. */
export async function mountProcessEnded(path: string, timeoutMs: number): Promise<boolean> {
  const deadline = performance.now() + timeoutMs;
  for (let polls = 1; processesOf(path, () => true).length > 0; polls++) {
    if (performance.now() > deadline) return false;
    // Each poll reads the command line of every process, so the pauses grow.
    await Bun.sleep(EXIT_POLL_MS * Math.sqrt(polls));
  }
  return true;
}
