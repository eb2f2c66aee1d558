/** After a live upgrade of a foreground mount, the original process stays for its caller, and forwards stop requests. */

import { findRuntimeEntry, livePidOf, type RuntimeEntry, runtimeEntries } from "#common/process/lifecycle/runtime-file.ts";
import { isRunning } from "#common/process/system/start-ticks.ts";

const LOOK_EVERY_MS = 500;

/** Resolves when no process serves the mount any more. Aborting `stop` sends SIGTERM to the current one. */
export async function untilReplacementsEnd(mountpoint: string, stop: AbortSignal): Promise<void> {
  let told: number | null = null;
  // A crashed process counts while another supervisor restarts it. In a container, this process's exit would end that supervisor.
  const isLive = (entry: RuntimeEntry): boolean => entry.mountpoint === mountpoint && ![null, process.pid].includes(livePidOf(entry));
  const find = (): RuntimeEntry | null => findRuntimeEntry(mountpoint) ?? runtimeEntries(isLive)[0] ?? null;
  // A logout or a cleaner can delete the entry of a process that still runs.
  const after = (last: RuntimeEntry): RuntimeEntry | null => find() ?? (isLive(last) ? last : null);
  for (let entry = find(); entry !== null; entry = after(entry)) {
    if (stop.aborted && told !== entry.pid && isRunning(entry)) {
      told = entry.pid;
      process.kill(entry.pid, "SIGTERM");
    }
    await Bun.sleep(LOOK_EVERY_MS);
  }
}
