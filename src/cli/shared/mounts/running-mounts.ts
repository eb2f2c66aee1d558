/** Finds running mounts, and queries them over their control sockets. */
import { ControlClient, ControlUnreachable } from "#client/control/client.ts";
import { ControlError } from "#client/control/control.ts";
import { CommandError, ExitStatus } from "#common/process/failure.ts";
import type { RuntimeEntry } from "#common/process/lifecycle/runtime-file.ts";
import { findMount, ownOriginalMountpoints } from "./find-mount.ts";
import { type LocatedPath, mountpointOf } from "./mounted-path.ts";
import { isKisekiMount } from "./mountpoint.ts";

export const NO_CONTROL = "the mount has no control socket here; run the command in the mount's container, or see its log";

/** The mount at `text`, or else all of this user's mounts (root: all mounts), sorted. @throws CommandError if there is none */
export function chosenMounts(text: string | undefined): RuntimeEntry[] {
  if (text !== undefined) return [chosenMount(text)];
  const entries = ownOriginalMountpoints().flatMap((mountpoint) => findMount(mountpoint) ?? []);
  if (entries.length === 0) throw new CommandError(ExitStatus.failure, "no kiseki mount of this user is running");
  return entries;
}

/** The mount that a path is in. @throws CommandError when there is none */
export function chosenMount(text: string): RuntimeEntry {
  const mountpoint = mountpointOf(text);
  const entry = findMount(mountpoint);
  if (entry !== null) return entry;
  const why = isKisekiMount(mountpoint)
    ? "its process has ended, or belongs to another user"
    : "not a kiseki mount; see: findmnt -t fuse.kiseki";
  throw new CommandError(ExitStatus.failure, `${mountpoint}: ${why}`);
}

/** The mount's control socket is closed to this user or out of reach, so the user can only send commands through the mount (command-channel.ts). */
export function isForeign({ mount }: LocatedPath): boolean {
  return (findMount(mount.mountpoint)?.control ?? null) === null;
}

/**
 * Asks again if the mount's process is restarted or replaced meanwhile, so `question` must be safe to repeat.
 * @throws CommandError if the mount does not respond, or refuses
 */
export async function askMount<T>(entry: RuntimeEntry, question: (client: ControlClient) => Promise<T>): Promise<T> {
  const { mountpoint, control, pid } = entry;
  if (control === null) throw new CommandError(ExitStatus.failure, `${mountpoint}: ${NO_CONTROL}`);
  try {
    return await question(new ControlClient(control));
  } catch (error) {
    if (error instanceof ControlUnreachable) {
      const next = findMount(mountpoint);
      if (next !== null && next.pid !== pid) return await askMount(next, question);
      throw new CommandError(ExitStatus.failure, `${mountpoint}: process ${pid} does not respond`, { cause: error });
    }
    if (error instanceof ControlError) throw new CommandError(ExitStatus.failure, `${mountpoint}: ${error.message}`, { cause: error });
    throw error;
  }
}
