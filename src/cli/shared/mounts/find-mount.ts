/**
 * Finds the process of a mount. Its runtime file is only a shortcut: the file may be in another runtime directory, belong to a mount of the
 * same path in another mount namespace, or name a process that is being restarted. The mount itself is then asked.
 */
import { existsSync } from "node:fs";
import { CommandError, ExitStatus } from "#common/process/failure.ts";
import { findRuntimeFile, type RuntimeEntry, runtimeEntries } from "#common/process/lifecycle/runtime-file.ts";
import { type MountEntry, mountAt, ownerOfMount, readMounts } from "#common/process/system/mountinfo.ts";
import { isRunning } from "#common/process/system/start-ticks.ts";
import { askThroughKernel, askThroughKernelSync, type MountResponse } from "./ask-through-kernel.ts";
import { MOUNT_TYPE } from "./mountpoint.ts";

/** The supervisor's attempts to restart a mount process take most of a minute. */
export const RESTART_TIMEOUT_MS = 60_000;
/** This timeout is enough for a mount that works, on a loaded machine. */
const BRIEF_TIMEOUT_MS = 3_000;

export interface FoundMount {
  /**
   * The mount's runtime entry. Its mountpoint differs for a bind mount. Its pid may be one of another pid namespace, and its `control` is
   * null if out of reach.
   */
  readonly entry: RuntimeEntry;
  /** The runtime file. null: the mount itself gave the entry. */
  readonly path: string | null;
}

/** The mount does not reply. */
class MountSilent extends CommandError {
  constructor(mountpoint: string) {
    const cause = "its process does not respond, or is being restarted and waits for a storage node";
    super(ExitStatus.failure, `${mountpoint}: ${cause}; see its log, and try again`);
  }
}

/** The mounts found so far, by device, so that a command asks once. */
const asked = new Map<string, FoundMount>();

/** The runtime file of this very mount, if its process runs. Never waits. */
export function filedMount({ mountpoint, device }: MountEntry): FoundMount | null {
  const found = findRuntimeFile(mountpoint);
  return found !== null && (found.entry.device ?? device) === device ? found : null;
}

/** The process that has given this response. */
export function respondingMount(mount: MountEntry, response: MountResponse): FoundMount | null {
  // A restarted process has written its file meanwhile.
  if (typeof response === "string" || response.entry === null) return filedMount(mount);
  const { entry } = response;
  return { entry: { ...entry, control: entry.control !== null && existsSync(entry.control) ? entry.control : null }, path: null };
}

function isAdministered(mount: MountEntry): boolean {
  return process.geteuid?.() === 0 || ownerOfMount(mount)?.uid === process.geteuid?.();
}

/**
 * Waits while the process is being restarted. null: it has ended, belongs to another user, or gives no report and has no runtime file
 * here. @throws MountSilent
 */
export function findMountProcess(mountpoint: string, timeoutMs = RESTART_TIMEOUT_MS): FoundMount | null {
  const mount = mountAt(mountpoint);
  // The process also runs after a lazy unmount, or for a mount in another mount namespace.
  if (mount?.type !== MOUNT_TYPE) return findRuntimeFile(mountpoint);
  const earlier = asked.get(mount.device);
  const known = filedMount(mount) ?? (earlier !== undefined && isRunning(earlier.entry) ? earlier : null);
  if (known !== null || !isAdministered(mount)) return known;
  const response = askThroughKernelSync(mount, timeoutMs);
  if (response === "silent") throw new MountSilent(mountpoint);
  const found = respondingMount(mount, response);
  if (found !== null) asked.set(mount.device, found);
  return found;
}

/** Like findMountProcess, but returns null after a short wait. It serves commands that are used on a mount that hangs. */
export function findMountIfResponsive(mountpoint: string): FoundMount | null {
  try {
    return findMountProcess(mountpoint, BRIEF_TIMEOUT_MS);
  } catch (error) {
    if (error instanceof MountSilent) return null;
    throw error;
  }
}

/** The runtime entry that findMountProcess finds, or null if it finds none. */
export function findMount(mountpoint: string): RuntimeEntry | null {
  return findMountProcess(mountpoint)?.entry ?? null;
}

/** The mount's HOST:PORT/TENANT/NAMESPACE, which the mount table does not show with the option fsname. */
export function sourceOfMount({ mountpoint, source }: MountEntry): string {
  return findMount(mountpoint)?.source ?? source;
}

/** Whether the kernel says that no process serves the mount. */
export async function isDead(mountpoint: string): Promise<boolean> {
  const mount = mountAt(mountpoint);
  return mount !== null && filedMount(mount) === null && (await askThroughKernel(mount)) === "dead";
}

/** This user's mounts, or all for root: those with a runtime file, and those in the mount table. Sorted. */
export function ownMountpoints(): string[] {
  const listed = readMounts().filter((mount) => mount.type === MOUNT_TYPE && isAdministered(mount));
  return [...new Set([...runtimeEntries(), ...listed].map(({ mountpoint }) => mountpoint))].sort();
}

/** Lists ownMountpoints, but only the first of the mounts that one process serves. */
export function ownOriginalMountpoints(): string[] {
  const [mounts, filed] = [readMounts(), new Set(runtimeEntries().map(({ mountpoint }) => mountpoint))];
  return ownMountpoints().filter((mountpoint) => {
    const copies = mounts.filter(({ device }) => device === mountAt(mountpoint, mounts)?.device);
    return filed.has(mountpoint) || (copies[0]?.mountpoint === mountpoint && !copies.some((copy) => filed.has(copy.mountpoint)));
  });
}
