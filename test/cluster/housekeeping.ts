/** Waiting for the periodic work of nodes, which takes seconds. */
import { until } from "../support/deadline.ts";

const POLL_MS = 300;

/** As until(), but with few checks, because each costs a request or a process. The condition must last once it holds. */
export function untilHousekeeping(holds: () => Promise<boolean>, what: string): Promise<void> {
  return until(async () => {
    if (await holds()) return true;
    await Bun.sleep(POLL_MS);
    return false;
  }, what);
}
