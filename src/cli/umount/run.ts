/** Implements `kiseki umount`: flushes, unmounts, and waits for the mount process to exit. */

import { dirname } from "node:path";
import { MNT_DETACH, MNT_FORCE } from "../../../ffi/libc/constants.ts";
import { LibcError } from "../../../ffi/libc/errors.ts";
import { umount2 } from "../../../ffi/libc/libc.ts";
import { lockPath, readPoolRecord } from "../../cache/pool/pool-record.ts";
import { Errno } from "../../fs/posix/errno.ts";
import { statError } from "../../mount/setup/mountpoint.ts";
import { CommandError, ExitStatus } from "../../process/failure.ts";
import { endByForce } from "../../process/lifecycle/end-by-force.ts";
import type { RuntimeEntry } from "../../process/lifecycle/runtime-file.ts";
import { printable } from "../../process/printable.ts";
import { holderOfMount } from "../../process/system/mount-holders.ts";
import { type MountEntry, mountAt, readMounts } from "../../process/system/mountinfo.ts";
import { HIDDEN, hasThreads, isRunning, startTicksOf } from "../../process/system/start-ticks.ts";
import { findMount, findMountIfResponsive, findMountProcess } from "../shared/mounts/find-mount.ts";
import { MOUNT_TYPE, resolveMountpoint } from "../shared/mounts/mountpoint.ts";
import { humanBytes } from "../shared/output/quantities.ts";
import { DiskProbe } from "./disk-probe.ts";
import { flushWithNode, lossOf, PROCESS_ENDED } from "./flush.ts";
import type { UmountOptions } from "./options.ts";

/** The polling interval for the mount process's exit. */
const EXIT_POLL_MS = 20;
/** How long to wait for a process's other threads after its main thread. One that is inside a hung system call never exits. */
const THREADS_TIMEOUT_MS = 5_000;
/** After this time, the command reports why it is waiting. */
const NOTICE_INTERVAL_MS = 3_000;
/** How long to wait for another mount namespace, such as an exiting container, to release the mount. It may hold the mount for days. */
const HELD_TIMEOUT_MS = 10_000;

const OUTCOMES = { flushed: "flushed and unmounted", unmounted: "unmounted", discarded: "unmounted; unflushed data is lost" } as const;

interface Detached {
  /** The process that now exits, or null. */
  readonly entry: RuntimeEntry | null;
  readonly outcome: keyof typeof OUTCOMES;
}

/** The mount cannot be unmounted because a process uses it. */
export class MountBusy extends CommandError {}

/** @throws CommandError if it is not mounted, is in use, or cannot be flushed (it then stays mounted). */
export async function unmount(text: string, options: UmountOptions): Promise<void> {
  const mountpoint = resolveMountpoint(text);
  const mount = mountAt(mountpoint);
  if (mount?.type !== MOUNT_TYPE) {
    throw new CommandError(ExitStatus.failure, `${mountpoint}: not a kiseki mount; see: findmnt -t fuse.kiseki`);
  }
  const { entry, outcome } = options.force === true ? await killAndDetach(mount) : await flushAndDetach(mount, options);
  if (options.lazy === true) {
    console.log(`${printable(mountpoint)}: ${outcome === "flushed" ? "flushed; " : ""}unmounted, ends when its last file is closed`);
    return;
  }
  const holder = entry !== null && !isCopy(mount, entry) ? await untilEnded(entry, mount.device) : null;
  const held = holder === null ? "" : `; ${holder} still has it in another mount namespace, and the mount ends with that namespace`;
  console.log(`${printable(mountpoint)}: ${OUTCOMES[outcome]}${held}`);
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
  const ended = await reportWhenSlow(`flushing ${printable(mountpoint)}`, flushWithNode(mount));
  const trouble = ended === null ? await lossOf(mount) : `${ended}; unflushed data is lost`;
  if (trouble !== null) process.stderr.write(`kiseki: ${printable(mountpoint)}: ${trouble}\n`);
  const entry = ended === PROCESS_ENDED ? null : findMount(mountpoint);
  detach(mountpoint, options);
  return { entry, outcome: trouble === null ? "flushed" : "unmounted" };
}

/** @throws CommandError */
async function killAndDetach(mount: MountEntry): Promise<Detached> {
  const { mountpoint } = mount;
  const found = findMountIfResponsive(mountpoint);
  const detachOnly = (outcome: Detached["outcome"]): Detached => {
    detach(mountpoint, { force: true });
    return { entry: null, outcome };
  };
  if (found !== null && isCopy(mount, found.entry)) return detachOnly("unmounted");
  // /proc cannot confirm a hidden process, whose pid may have been reused if the mount is dead.
  if (found === null || startTicksOf(found.entry.pid) === HIDDEN) {
    const error = await statError(mountpoint);
    if (error === "ENOTCONN") return detachOnly("unmounted");
    // A process that died earlier can have left a blocked thread. The unmount itself would then wait for it.
    if (found === null)
      return error === "ETIMEDOUT" && abortAndDetach(mountpoint) ? { entry: null, outcome: "discarded" } : detachOnly("unmounted");
  }
  const spared = endByForce({ ...found.entry, mountpoint }, found.path);
  if (spared !== null) {
    process.stderr.write(`kiseki: process ${found.entry.pid} was not killed: ${spared}\n`);
    return detachOnly("discarded");
  }
  if (!abortAndDetach(mountpoint)) detach(mountpoint, { force: true });
  return { entry: found.entry, outcome: "discarded" };
}

/** @throws MountBusy, CommandError */
export function detach(mountpoint: string, options: UmountOptions): void {
  const lazy = options.lazy === true || options.force === true;
  const reason = process.geteuid?.() === 0 ? detachAsRoot(mountpoint, lazy) : detachAsUser(mountpoint, lazy);
  if (reason === null) return;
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
  const result = Bun.spawnSync(command, { stdin: "ignore", stdout: "ignore", stderr: "pipe" });
  return result.success
    ? null
    : result.stderr
        .toString()
        .trim()
        .replace(/^fusermount3: /, "");
}

/**
 * Waits for the mount process, which wipes its disk cache before it exits, and reports progress if that is slow. Returns the holder that
 * keeps the mount alive, or null if the process has exited or its cache disk hangs.
 */
export async function untilEnded(entry: RuntimeEntry, device: string | null): Promise<string | null> {
  const heldUntil = performance.now() + HELD_TIMEOUT_MS;
  let tellAt = performance.now() + NOTICE_INTERVAL_MS;
  using cacheDisk = new DiskProbe(entry.cacheDir);
  while (isRunning(entry) || (entry.keeper !== null && isRunning(entry.keeper))) {
    await Bun.sleep(EXIT_POLL_MS);
    if (performance.now() < tellAt) continue;
    tellAt += NOTICE_INTERVAL_MS;
    const disk = cacheDisk.check();
    if (disk === "hung") {
      process.stderr.write(
        `kiseki: the disk of ${printable(entry.cacheDir ?? "")} does not respond; process ${entry.pid} wipes its cache when it does\n`,
      );
      return null;
    }
    const holder = device === null ? null : holderOfMount(device);
    if (holder !== null && disk === "well" && performance.now() > heldUntil) return holder;
    const what = holder === null ? describeShutdown(entry) : `waiting for ${holder}, which has the mount in another mount namespace`;
    process.stderr.write(`kiseki: ${what} ...\n`);
  }
  await untilReleased(entry.keeper === null ? [entry] : [entry, entry.keeper]);
  return null;
}

/** The caller may next unmount the cache's disk or remove the job's cgroup, which the other threads use until they have exited too. */
async function untilReleased(processes: readonly Pick<RuntimeEntry, "pid" | "startTicks">[]): Promise<void> {
  const deadline = performance.now() + THREADS_TIMEOUT_MS;
  while (processes.some(hasThreads) && performance.now() < deadline) await Bun.sleep(EXIT_POLL_MS);
}

function describeShutdown({ control, pid }: RuntimeEntry): string {
  const wipe = control === null ? null : (readPoolRecord(lockPath(dirname(control)))?.wipe ?? null);
  if (wipe === null || wipe.bytesTotal === 0) return `waiting for process ${pid} to exit`;
  const percent = Math.floor((wipe.bytesDone / wipe.bytesTotal) * 100);
  return `wiping the disk cache: ${percent} % of ${humanBytes(wipe.bytesTotal)}`;
}

export async function reportWhenSlow<T>(what: string, work: Promise<T>): Promise<T> {
  const timer = setTimeout(() => process.stderr.write(`kiseki: ${what} ...\n`), NOTICE_INTERVAL_MS);
  try {
    return await work;
  } finally {
    clearTimeout(timer);
  }
}
