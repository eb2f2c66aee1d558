import { openSync, readSync } from "node:fs";

const NS_PER_MS = 1e6;

/** This buffer holds three numbers of up to 20 digits. */
const line = Buffer.alloc(64);
/** Each thread has its own copy of this module, and so its own descriptor. Opening takes four times as long as reading. */
let schedstat: number | undefined;

/** How long the calling thread has waited for a CPU since its start. 0 if the kernel does not count it. */
export function runQueueWaitMs(): number {
  try {
    schedstat ??= openSync("/proc/thread-self/schedstat", "r");
    return Number(line.toString("latin1", 0, readSync(schedstat, line, 0, line.length, 0)).split(" ")[1]) / NS_PER_MS;
  } catch {
    return 0;
  }
}
