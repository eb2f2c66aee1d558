/** Whether the machine has CPU time to spare. */
import { readFileSync } from "node:fs";

/** Long enough to span the start of a node and a mount, so that a file that has just begun does not look idle. */
const WINDOW_MS = 1_500;
/** In cores. A little less than one, because a waiting test still polls. Less makes the run no shorter, and starves emulated machines. */
const IDLE_CORES_MIN = 0.8;
/** The unit of /proc/stat (USER_HZ is 100 on every architecture that kiseki runs on). */
const TICK_MS = 10;

/** Time waiting for the disk does not count, and time in low-priority processes does. */
function idleMs(): number {
  const [, , nice, , idle] = readFileSync("/proc/stat", "latin1").split(/\s+/, 5);
  return (Number(nice) + Number(idle)) * TICK_MS;
}

export async function hasIdleCore(): Promise<boolean> {
  const [before, startMs] = [idleMs(), performance.now()];
  await Bun.sleep(WINDOW_MS);
  return (idleMs() - before) / (performance.now() - startMs) >= IDLE_CORES_MIN;
}
