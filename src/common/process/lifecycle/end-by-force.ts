/**
 * Kills or stops a mount's process after verifying that it is one. Root finds other users' mounts through files that those users write, so such a
 * file alone must not be able to make root kill an arbitrary process.
 */
import { closeSync, existsSync, constants as fileConstants, fstatSync, openSync, readFileSync, readlinkSync } from "node:fs";
import { constants } from "node:os";
import { basename } from "node:path";
import { codeOf } from "#common/code-of.ts";
import { LibcError } from "#ffi/libc/errors.ts";
import { pidfdClose, pidfdOpen, pidfdSendSignal } from "#ffi/libc/pidfd.ts";
import { Kernel } from "../system/kernel-features.ts";
import { type MountEntry, ownerOfMount } from "../system/mountinfo.ts";
import { procStatus } from "../system/proc-files.ts";
import { HIDDEN, isRunning, startTicksOf } from "../system/start-ticks.ts";
import { type RuntimeEntry, runtimeEntrySchema } from "./runtime-file.ts";

const { O_RDONLY, O_NOFOLLOW, O_NONBLOCK } = fileConstants;

/** The process has exited, or is about to. It needs no signal. */
const ENDED = "it has ended";
/** The runtime file was deleted or replaced. Nothing vouches for the process, so it gets no signal. */
const UNFILED = "the mount's runtime file no longer names it";

/** The real user id of a process. null: it has exited, or is not visible. */
function userOf(pid: number): number | null {
  const field = procStatus(pid);
  return field && Number(field("Uid")[0]);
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

/**
 * Why the runtime file does not vouch for the entry's process, or null. Another user can have deleted or replaced the file since the entry
 * was read from it. So the owner counts only together with the content, and both come from one descriptor.
 */
function reasonToDoubtFile(entry: RuntimeEntry, path: string, user: number): string | null {
  using opened = new DisposableStack();
  try {
    const fd = opened.adopt(openSync(path, O_RDONLY | O_NOFOLLOW | O_NONBLOCK), closeSync);
    if (fstatSync(fd).uid !== user) return "it does not belong to the owner of the mount's runtime file";
    const filed = runtimeEntrySchema.parse(JSON.parse(readFileSync(fd, "utf8")));
    const isNamed = [filed, filed.keeper].some((each) => each?.pid === entry.pid && each.startTicks === entry.startTicks);
    return isNamed && filed.mountpoint === entry.mountpoint ? null : UNFILED;
  } catch (error) {
    return codeOf(error) === "ENOENT" ? UNFILED : "the mount's runtime file cannot be read";
  }
}

/** Verifies that the entry's process serves its mountpoint. Returns the reason if that cannot be shown, else null. */
function reasonNotToKill(entry: RuntimeEntry, path: string | null, mount: MountEntry | null): string | null {
  // A hidden process takes this user's signals, so it is this user's.
  const user = startTicksOf(entry.pid) === HIDDEN ? (process.getuid?.() ?? null) : userOf(entry.pid);
  if (user === null) return "it cannot be inspected";
  const doubt = path === null ? null : reasonToDoubtFile(entry, path, user);
  if (doubt !== null) return doubt;
  if (mount === null ? path === null : ownerOfMount(mount)?.uid !== user) return "the mount belongs to another user";
  const program = programOf(entry.pid);
  if (program === ENDED) return ENDED;
  // Only root can read this for a non-dumpable process. Other users can kill only their own processes anyway.
  const isHidden = program === null && process.geteuid?.() !== 0;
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
 * After null, the caller waits for the exit. @throws LibcError
 */
export function askToStop(entry: RuntimeEntry, path: string | null, mount: MountEntry | null): string | null {
  const why = signalProcess(entry, path, mount, "SIGUSR2");
  // A process deletes its runtime file just before it exits, and one with nothing to wipe does so right after its unmount.
  return why === UNFILED ? null : why;
}

function signalProcess(entry: RuntimeEntry, path: string | null, mount: MountEntry | null, signal: "SIGKILL" | "SIGUSR2"): string | null {
  let pidfd: number | null = null;
  try {
    pidfd = openPidfd(entry.pid);
    // Verify only after opening the pidfd, so that pid reuse cannot redirect the signal.
    const why = reasonNotToKill(entry, path, mount);
    // An exit can make any of the checks fail, so this one is the last.
    if (why === ENDED || !isRunning(entry)) return null;
    if (why !== null) return why;
    if (pidfd === null) process.kill(entry.pid, signal);
    else pidfdSendSignal(pidfd, constants.signals[signal]);
    return null;
  } catch (error) {
    // The errno for a process that has exited is not always ESRCH: pidfd_open(2) gives EINVAL while it is being reaped.
    if (!isRunning(entry)) return null;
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
