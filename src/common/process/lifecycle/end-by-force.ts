/**
 * Kills or stops a mount's process after verifying that it is one. Root finds other users' mounts through files that those users write, so such a
 * file alone must not be able to make root kill an arbitrary process.
 */
import { existsSync, lstatSync, readFileSync, readlinkSync } from "node:fs";
import { constants } from "node:os";
import { basename } from "node:path";
import { codeOf } from "#common/code-of.ts";
import { LibcError } from "#ffi/libc/errors.ts";
import { pidfdClose, pidfdOpen, pidfdSendSignal } from "#ffi/libc/pidfd.ts";
import { Kernel } from "../system/kernel-features.ts";
import { type MountEntry, ownerOfMount } from "../system/mountinfo.ts";
import { HIDDEN, isRunning, startTicksOf } from "../system/start-ticks.ts";
import type { RuntimeEntry } from "./runtime-file.ts";

/** The process has exited, or is about to. It needs no signal. */
const ENDED = "it has ended";

/** The real user id of a process. null: it has exited, or is not visible. */
function userOf(pid: number): number | null {
  try {
    return Number(/^Uid:\s+(\d+)/m.exec(readFileSync(`/proc/${pid}/status`, "latin1"))?.[1] ?? Number.NaN);
  } catch {
    return null;
  }
}

/** The name of a process's executable, null if it cannot be read, or ENDED. A replaced binary shows as "... (deleted)". */
function programOf(pid: number): string | null {
  try {
    return basename(readlinkSync(`/proc/${pid}/exe`).replace(/ \(deleted\)$/, ""));
  } catch (error) {
    // An exiting process loses its executable before it becomes a zombie.
    return codeOf(error) === "ENOENT" && existsSync(`/proc/${pid}`) ? ENDED : null;
  }
}

/** Verifies that the entry's process serves its mountpoint. Returns the reason if that cannot be shown, else null. */
function reasonNotToKill(entry: RuntimeEntry, path: string | null, mount: MountEntry | null): string | null {
  // A hidden process takes this user's signals, so it is this user's.
  const user = startTicksOf(entry.pid) === HIDDEN ? (process.getuid?.() ?? null) : userOf(entry.pid);
  if (user === null) return isRunning(entry) ? "it cannot be inspected" : ENDED;
  const file = path === null ? undefined : lstatSync(path, { throwIfNoEntry: false });
  if (file !== undefined && file.uid !== user) return "it does not belong to the owner of the mount's runtime file";
  // A process deletes its runtime file as it exits. Without the mount, nothing else vouches for it.
  if (path !== null && file === undefined && mount === null) return ENDED;
  if (mount === null ? path === null : ownerOfMount(mount)?.uid !== user) return "the mount belongs to another user";
  const program = programOf(entry.pid);
  if (program === ENDED) return ENDED;
  // Only root can read this for a non-dumpable process. Other users can kill only their own processes anyway.
  const isHidden = program === null && process.geteuid?.() !== 0;
  if (!isRunning(entry)) return ENDED;
  return isHidden || program === basename(process.execPath) ? null : `it runs ${program ?? "an unknown executable"}`;
}

/** Returns why the process was spared, or null if it is dead. `path`: the entry's file, or null if the mount gave the entry. @throws LibcError */
export function endByForce(entry: RuntimeEntry, path: string | null, mount: MountEntry): string | null {
  const { keeper: supervisor } = entry;
  // Kill the supervisor first, or it would restart the mount.
  const why = supervisor === null ? null : signalProcess({ ...entry, ...supervisor }, path, mount, "SIGKILL");
  return why ?? signalProcess(entry, path, mount, "SIGKILL");
}

/**
 * Stops a process like endByForce, but it flushes and wipes its cache before it exits. `mount` is null if it is not mounted any more.
 * @throws LibcError
 */
export function askToStop(entry: RuntimeEntry, path: string | null, mount: MountEntry | null): string | null {
  return signalProcess(entry, path, mount, "SIGUSR2");
}

function signalProcess(entry: RuntimeEntry, path: string | null, mount: MountEntry | null, signal: "SIGKILL" | "SIGUSR2"): string | null {
  let pidfd: number | null = null;
  try {
    pidfd = openPidfd(entry.pid);
    // Verify only after opening the pidfd, so that pid reuse cannot redirect the signal.
    const why = reasonNotToKill(entry, path, mount);
    if (why !== null) return why === ENDED ? null : why;
    if (pidfd === null) process.kill(entry.pid, signal);
    else pidfdSendSignal(pidfd, constants.signals[signal]);
    return null;
  } catch (error) {
    const hasEnded = error instanceof LibcError ? error.errno === constants.errno.ESRCH : (error as NodeJS.ErrnoException).code === "ESRCH";
    if (hasEnded) return null;
    throw error;
  } finally {
    if (pidfd !== null) pidfdClose(pidfd);
  }
}

/** A pidfd for the process, or null if the kernel lacks the call, or a container's seccomp filter hides it. @throws LibcError */
function openPidfd(pid: number): number | null {
  if (!new Kernel().has("pidfd")) return null;
  try {
    return pidfdOpen(pid);
  } catch (error) {
    if (error instanceof LibcError && [constants.errno.ENOSYS, constants.errno.EPERM].includes(error.errno)) return null;
    throw error;
  }
}
