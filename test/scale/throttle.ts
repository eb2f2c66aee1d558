/** A node with a twentieth of a core and 250 clients stands for one with a whole core and 5,000. */
import { readFileSync } from "node:fs";

/** The process runs for this long between two checks. */
const RUN_MS = 4;
/** A longer stop would look like a stall of the node, not like load. */
const STOP_MAX_MS = 400;

/** Stops and continues a process until `isOver`, so that its main thread gets this share of a core. */
export async function throttle(pid: number, share: number, isOver: AbortSignal): Promise<void> {
  const usedMs = (): number => Number.parseInt(readFileSync(`/proc/${pid}/schedstat`, "utf8"), 10) / 1e6;
  let paidUntilMs = performance.now();
  for (let beforeMs = usedMs(); !isOver.aborted;) {
    paidUntilMs = Math.max(paidUntilMs, performance.now() - RUN_MS / share);
    await Bun.sleep(RUN_MS);
    const afterMs = usedMs();
    paidUntilMs += (afterMs - beforeMs) / share;
    beforeMs = afterMs;
    if (paidUntilMs <= performance.now()) continue;
    process.kill(pid, "SIGSTOP");
    await Bun.sleep(Math.min(STOP_MAX_MS, paidUntilMs - performance.now()));
    process.kill(pid, "SIGCONT");
  }
}
