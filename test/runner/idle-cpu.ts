/** Whether the machine has CPU time to spare. */
import { readFileSync } from "node:fs";

/** Long enough to span the start of a node and a mount, so that a file that has just begun does not look idle. */
const WINDOW_MS = 1_500;
/** In cores. It is about a quarter of what one more file uses. */
const IDLE_CORES_MIN = 0.15;
/** The unit of /proc/stat (USER_HZ is 100 on every architecture that kiseki runs on). */
const TICK_MS = 10;

/** Time waiting for the disk does not count. */
function idleMs(): number {
  const [, , , , idle] = readFileSync("/proc/stat", "latin1").split(/\s+/, 5);
  return Number(idle) * TICK_MS;
}

export async function hasIdleCpu(): Promise<boolean> {
  const [before, startMs] = [idleMs(), performance.now()];
  await Bun.sleep(WINDOW_MS);
  return (idleMs() - before) / (performance.now() - startMs) >= IDLE_CORES_MIN;
}
