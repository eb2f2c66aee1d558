import { readFileSync } from "node:fs";

const NS_PER_MS = 1e6;

/** How long the calling thread has waited for a CPU since its start. 0 if the kernel does not count it. */
export function runQueueWaitMs(): number {
  try {
    return Number(readFileSync("/proc/thread-self/schedstat", "latin1").split(" ")[1]) / NS_PER_MS;
  } catch {
    return 0;
  }
}
