/** The supervisor, which `ps` shows as "kiseki mount-keeper DIRECTORY". It imports as little as possible. */

import { type StartedMount, SupervisorProcess, untilChildDies, untilParentDies } from "#client/supervisor/supervisor-process.ts";
import { unblockSignals } from "#ffi/libc/exec.ts";

/** The body of `kiseki mount-keeper`. Exits when the mount ends. `started` is null if the mount process started this one. */
export async function superviseMount(mountpoint: string, started: StartedMount | null): Promise<never> {
  const supervisor = new SupervisorProcess(mountpoint, started);
  unblockSignals();
  const status = await supervisor.run(started === null ? untilParentDies() : untilChildDies(started.pid));
  // The caller, such as systemd, treats this process's exit as the mount's end. After a live upgrade the mount is still running.
  if (started !== null) {
    const { untilReplacementsEnd } = await import("./replacements.ts");
    await untilReplacementsEnd(mountpoint, supervisor.stopped);
  }
  process.exit(status);
}
