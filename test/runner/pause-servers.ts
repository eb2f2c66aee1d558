/** Pauses a test file's servers at random, as a loaded machine would. A test that assumes a prompt server then fails. */
import { pause } from "#common/async/pause.ts";
import { Chance } from "../random/settings.ts";
import { markedProcesses, readProc } from "./leftovers.ts";

/** Less than a cluster's shortest lease, so a pause causes no failover. */
const PAUSE_MAX_MS = 1_200;
const BETWEEN_MAX_MS = 4_000;
/** In /proc/PID/status. Its state is T, or bit 18 of its pending signals is set. */
const IS_STOPPED = /^State:\s+T/m;
const HAS_PENDING_STOP = /^ShdPnd:\s+[0-9a-f]*[4-7c-f][0-9a-f]{4}$/m;

function isServer(pid: number): boolean {
  const [program = "", command] = readProc(pid, "cmdline").split("\0");
  return command === "serve" || /(^|\/)etcd$/.test(program);
}

function signal(pid: number, name: NodeJS.Signals): void {
  try {
    process.kill(pid, name);
  } catch {
    // It has exited since the listing.
  }
}

/** `directory` marks the file's processes. A server that the test itself freezes, even during a pause, stays frozen. */
export async function pauseServers(directory: string, seed: number, stop: AbortSignal): Promise<void> {
  const chance = new Chance(seed);
  for (; !stop.aborted; await pause(chance.below(BETWEEN_MAX_MS), stop)) {
    const servers = markedProcesses(directory).filter((pid) => isServer(pid) && !IS_STOPPED.test(readProc(pid, "status")));
    if (servers.length === 0) continue;
    const pid = servers[chance.below(servers.length)] as number;
    signal(pid, "SIGSTOP");
    await pause(chance.below(PAUSE_MAX_MS), stop);
    const status = readProc(pid, "status");
    // Until the process has stopped, the pending signal is this one.
    if (!IS_STOPPED.test(status) || !HAS_PENDING_STOP.test(status)) signal(pid, "SIGCONT");
  }
}
