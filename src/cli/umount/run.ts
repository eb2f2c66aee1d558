/** Implements `kiseki umount`: flushes, unmounts, and waits for the mount process to exit. */

import { Errno } from "#client/fs/posix/errno.ts";
import { statError } from "#client/fuse/setup/mountpoint.ts";
import { CommandError, ExitStatus } from "#common/process/failure.ts";
import { endByForce } from "#common/process/lifecycle/end-by-force.ts";
import { hasEndedUncleanly, type RuntimeEntry } from "#common/process/lifecycle/runtime-file.ts";
import { printable } from "#common/process/printable.ts";
import { type MountEntry, mountAt, readMounts } from "#common/process/system/mountinfo.ts";
import { HIDDEN, startTicksOf } from "#common/process/system/start-ticks.ts";
import { MNT_DETACH, MNT_FORCE } from "#ffi/libc/constants.ts";
import { LibcError } from "#ffi/libc/errors.ts";
import { umount2 } from "#ffi/libc/libc.ts";
import { type FoundMount, findMountIfResponsive, findMountProcess } from "../shared/mounts/find-mount.ts";
import { MOUNT_TYPE, resolveMountpoint } from "../shared/mounts/mountpoint.ts";
import { removeFromUtab } from "../shared/mounts/utab.ts";
import { flushUntilStored, flushWithNode, lossOf, PROCESS_ENDED, requireFlushable } from "./flush.ts";
import { disconnect, NOTICE_INTERVAL_MS, untilEnded } from "./mount-exit.ts";

const OUTCOMES = { flushed: "flushed and unmounted", unmounted: "unmounted", discarded: "unmounted; unflushed data is lost" } as const;

/** The options of an unmount, as in umount(8). */
interface UmountOptions {
  /** Detach now, and end the mount when its last file is closed. */
  readonly lazy?: boolean;
  /** End the mount for all that still have it: other mount namespaces, bind mounts and open files. */
  readonly disconnect?: boolean;
  /** Repeat a failed flush, instead of refusing to unmount. */
  readonly wait?: boolean;
  /** Do not flush. Unflushed data is lost. */
  readonly force?: boolean;
  readonly json?: boolean;
}

interface Detached {
  /** The process that now exits, or null. */
  readonly found: FoundMount | null;
  readonly outcome: keyof typeof OUTCOMES;
  /** Why the flush could not store everything. */
  readonly loss?: string | null;
}

/** The mount cannot be unmounted because a process uses it. */
export class MountBusy extends CommandError {}

/** @throws CommandError if it is not mounted, is in use, or cannot be flushed (it then stays mounted). */
export async function unmount(text: string, options: UmountOptions): Promise<void> {
  const mountpoint = resolveMountpoint(text);
  const mount = mountAt(mountpoint);
  if (mount?.type !== MOUNT_TYPE) return await endUnmounted(mountpoint, options);
  const { found, outcome, loss = null } = options.force === true ? await killAndDetach(mount) : await flushAndDetach(mount, options);
  const report = (result: string): void => print({ mountpoint, outcome, loss }, result, options);
  if (options.disconnect === true && options.force !== true) {
    if (found !== null) await disconnect(found, mount);
    if (found !== null && outcome === "flushed") requireCleanEnd(found);
    return report(OUTCOMES[outcome]);
  }
  if (options.lazy === true) return report(`${outcome === "flushed" ? "flushed; " : ""}unmounted, ends when its last file is closed`);
  const holder = found !== null && !isCopy(mount, found.entry) ? await untilEnded(found.entry, mount.device) : null;
  if (holder === null) return report(OUTCOMES[outcome]);
  process.stderr.write("kiseki: its disk cache is not wiped yet; repeat the command with --disconnect to end the mount now\n");
  report(`${OUTCOMES[outcome]}; ${holder} still has it in another mount namespace, and the mount ends with that namespace`);
}

/** A mount's process outlives a lazy unmount, and one that leaves a copy in another mount namespace. @throws CommandError */
async function endUnmounted(mountpoint: string, options: UmountOptions): Promise<void> {
  const found = options.disconnect === true ? findMountProcess(mountpoint) : null;
  if (found === null) throw new CommandError(ExitStatus.failure, `${mountpoint}: not a kiseki mount; see: findmnt -t fuse.kiseki`);
  if (options.force !== true) await requireFlushable(found.entry);
  await disconnect(found, null);
  if (options.force !== true) requireCleanEnd(found);
  print({ mountpoint, outcome: "disconnected", loss: null }, "disconnected", options);
}

/** Applications can close files until they are disconnected, and only the process's last flush stores those. @throws CommandError */
function requireCleanEnd({ entry, path }: FoundMount): void {
  if (!hasEndedUncleanly(entry, path)) return;
  const cause = "unmounted, but its process has failed at its end, so the last changes can be lost";
  throw new CommandError(ExitStatus.failure, `${entry.mountpoint}: ${cause}; see its log`);
}

function print(report: { mountpoint: string; outcome: string; loss: string | null }, result: string, { json }: UmountOptions): void {
  console.log(json === true ? JSON.stringify(report) : `${printable(report.mountpoint)}: ${result}`);
}

/** Whether this is a bind mount of a mount that stays. */
function isCopy(mount: MountEntry, { mountpoint }: RuntimeEntry): boolean {
  return (
    mountpoint !== mount.mountpoint && readMounts().some((other) => other.device === mount.device && other.mountpoint !== mount.mountpoint)
  );
}

/** The flush goes through the mount, so it needs neither the mount's process nor its runtime file. @throws CommandError */
async function flushAndDetach(mount: MountEntry, options: UmountOptions): Promise<Detached> {
  const { mountpoint } = mount;
  // Waits for a restart. Without a node that lasts as long as the outage, and the flush could not tell.
  findMountProcess(mountpoint);
  const flushing = options.wait === true ? flushUntilStored(mount) : flushWithNode(mount);
  const ended = await reportWhenSlow(`flushing ${printable(mountpoint)}`, flushing);
  const trouble = ended === null ? await lossOf(mount) : `${ended}; unflushed data is lost`;
  if (trouble !== null) process.stderr.write(`kiseki: ${printable(mountpoint)}: ${trouble}\n`);
  const found = ended === PROCESS_ENDED ? null : findMountProcess(mountpoint);
  detach(mountpoint, options);
  return { found, outcome: trouble === null ? "flushed" : "unmounted", loss: trouble };
}

/** @throws CommandError */
async function killAndDetach(mount: MountEntry): Promise<Detached> {
  const { mountpoint } = mount;
  const found = findMountIfResponsive(mountpoint);
  const detachOnly = (outcome: Detached["outcome"]): Detached => {
    detach(mountpoint, { force: true });
    return { found: null, outcome };
  };
  if (found !== null && isCopy(mount, found.entry)) return detachOnly("unmounted");
  // /proc cannot confirm a hidden process, whose pid may have been reused if the mount is dead.
  if (found === null || startTicksOf(found.entry.pid) === HIDDEN) {
    const error = await statError(mountpoint);
    if (error === "ENOTCONN") return detachOnly("unmounted");
    // A process that died earlier can have left a blocked thread. The unmount itself would then wait for it.
    if (found === null)
      return error === "ETIMEDOUT" && abortAndDetach(mountpoint) ? { found: null, outcome: "discarded" } : detachOnly("unmounted");
  }
  const spared = endByForce(found.entry, found.path, mount);
  if (spared !== null) {
    process.stderr.write(`kiseki: process ${found.entry.pid} was not killed: ${spared}\n`);
    return detachOnly("discarded");
  }
  if (!abortAndDetach(mountpoint)) detach(mountpoint, { force: true });
  return { found, outcome: "discarded" };
}

/** @throws MountBusy, CommandError */
export function detach(mountpoint: string, options: UmountOptions): void {
  const lazy = options.lazy === true || options.force === true || options.disconnect === true;
  const reason = process.geteuid?.() === 0 ? detachAsRoot(mountpoint, lazy) : detachAsUser(mountpoint, lazy);
  if (reason === null) {
    removeFromUtab(mountpoint);
    return;
  }
  if (/busy/i.test(reason)) {
    throw new MountBusy(
      ExitStatus.failure,
      `${mountpoint}: in use; close the files and shells in it (fuser -vm ${mountpoint} shows them), or use --lazy`,
    );
  }
  throw new CommandError(ExitStatus.failure, `${mountpoint}: can't be unmounted (${reason})`);
}

/** MNT_FORCE fails all pending requests. That also frees a killed mount process whose invalidation waits for one. False: not permitted. */
function abortAndDetach(mountpoint: string): boolean {
  try {
    umount2(mountpoint, MNT_FORCE | MNT_DETACH);
    removeFromUtab(mountpoint);
    return true;
  } catch (error) {
    if (!(error instanceof LibcError)) throw error;
    return false;
  }
}

/** Returns why it failed, or null. */
function detachAsRoot(mountpoint: string, lazy: boolean): string | null {
  try {
    umount2(mountpoint, lazy ? MNT_DETACH : 0);
    return null;
  } catch (error) {
    if (!(error instanceof LibcError)) throw error;
    return error.errno === Errno.EBUSY ? "busy" : error.message;
  }
}

/** fusermount3 unmounts for users who may not call umount2(2). Returns why it failed, or null. */
function detachAsUser(mountpoint: string, lazy: boolean): string | null {
  const command = ["fusermount3", "-u", ...(lazy ? ["-z"] : []), "--", mountpoint];
  const result = Bun.spawnSync(command, { cwd: "/", stdin: "ignore", stdout: "ignore", stderr: "pipe" });
  return result.success
    ? null
    : result.stderr
        .toString()
        .trim()
        .replace(/^fusermount3: /, "");
}

export async function reportWhenSlow<T>(what: string, work: Promise<T>): Promise<T> {
  const timer = setTimeout(() => process.stderr.write(`kiseki: ${what} ...\n`), NOTICE_INTERVAL_MS);
  try {
    return await work;
  } finally {
    clearTimeout(timer);
  }
}
