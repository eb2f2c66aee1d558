/** After a live upgrade of a foreground mount, the original process stays for its caller, and forwards stop requests. */
import { findRuntimeEntry } from "#common/process/lifecycle/runtime-file.ts";

const LOOK_EVERY_MS = 500;

/** Resolves when no process serves the mount any more. Aborting `stop` sends SIGTERM to the current one. */
export async function untilReplacementsEnd(mountpoint: string, stop: AbortSignal): Promise<void> {
  let told: number | null = null;
  for (let entry = findRuntimeEntry(mountpoint); entry !== null; entry = findRuntimeEntry(mountpoint)) {
    if (stop.aborted && told !== entry.pid) {
      told = entry.pid;
      process.kill(entry.pid, "SIGTERM");
    }
    await Bun.sleep(LOOK_EVERY_MS);
  }
}
