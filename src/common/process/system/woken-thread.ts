/** Tells whether a thread that was woken has had a CPU since. Neither file that this reads can block on the thread. */
import { readFileSync } from "node:fs";
import { pollUntil } from "#common/async/poll.ts";
import { orDefault } from "#common/or-default.ts";
import { procStatus } from "./proc-files.ts";

/** CPU time in which a thread surely finishes the kernel's work on a reply. The largest, a listing, takes less than this. */
const ENOUGH_CPU_NS = 500_000;
const POLL_MS = 1;

/** Whether a thread runs or waits for a CPU. false: it sleeps again, has exited, or is hidden from this process. */
export function isRunnable(pid: number): boolean {
  return procStatus(pid)?.("State")[0] === "R";
}

function cpuNsIfRunnable(pid: number): number | null {
  return orDefault(null, () => (isRunnable(pid) ? Number.parseInt(readFileSync(`/proc/${pid}/schedstat`, "latin1"), 10) : null));
}

/** Resolves when the thread has run, or after `timeoutMs`. null: there is nothing to wait for. */
export function untilRun(pid: number, timeoutMs: number): Promise<unknown> | null {
  const beforeNs = cpuNsIfRunnable(pid);
  if (beforeNs === null) return null;
  const hasRun = (): boolean => (cpuNsIfRunnable(pid) ?? Number.POSITIVE_INFINITY) >= beforeNs + ENOUGH_CPU_NS;
  return pollUntil(hasRun, { everyMs: POLL_MS, timeoutMs });
}
