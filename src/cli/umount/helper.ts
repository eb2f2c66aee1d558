/**
 * umount.fuse.kiseki, the helper that umount(8) runs. umount(2) does not wait for a FUSE server, so a shutdown would stop the network
 * under the last flush. The helper flushes first, and leaves the unmount itself to umount(8), with its flags, permissions and messages.
 */

import { existsSync } from "node:fs";
import { resolve } from "node:path";
import { failureOf } from "#client/assembly/error-messages.ts";
import { pollUntil } from "#common/async/poll.ts";
import { CommandError, ExitStatus, reportFailure, usageError } from "#common/process/failure.ts";
import { keepChildrenInGroup } from "#common/process/lifecycle/child-group.ts";
import { printable } from "#common/process/printable.ts";
import { type MountEntry, mountAt, readMounts } from "#common/process/system/mountinfo.ts";
import { pathBytes } from "#common/protocol/codec/path-text.ts";
import { findMountIfResponsive } from "../shared/mounts/find-mount.ts";
import { mount8StatusOf, restorePath } from "../shared/mounts/mount8.ts";
import { MOUNT_TYPE } from "../shared/mounts/mountpoint.ts";
import { warn } from "../shared/output/say.ts";
import { ChangesLost, FlushDenied, flushUntilStored, flushWithNode, STAYS_MOUNTED } from "./flush.ts";
import { openFilesElsewhere, untilEnded } from "./mount-exit.ts";
import { reportWhenSlow, unmount } from "./run.ts";

/** How long the flush waits for an unreachable node, and how long it may take in all. */
const FLUSH_LIMITS = {
  /** After 90 s systemd would terminate the mount's processes, also for an automount that is merely idle. */
  usual: { nodeMs: 60_000, totalMs: 80_000 },
  /** -l and -f are the remedies for a mount that hangs. */
  insisting: { nodeMs: 7_000, totalMs: 15_000 },
};
/**
 * At shutdown, systemd unmounts once, and with nofail does not wait for the jobs that are writing their last files. The disconnect after
 * this wait must fit into a mount unit's default timeout of 90 s.
 */
const BUSY_AT_SHUTDOWN = { everyMs: 500, timeoutMs: 70_000 };
/** systemd responds at once, unless it hangs. */
const SYSTEMCTL_TIMEOUT_MS = 5_000;

const USAGE = "usage: umount.fuse.kiseki MOUNTPOINT [-flnrv] [-t TYPE] [-N NAMESPACE]";

interface Unmount {
  readonly mountpoint: string;
  /** The other arguments of umount(8). */
  readonly flags: readonly string[];
}

/** Returns an exit status of umount(8). */
export async function umountHelper([target, ...flags]: readonly string[]): Promise<number> {
  restorePath();
  keepChildrenInGroup();
  try {
    if (target === undefined || target.startsWith("-")) throw usageError(USAGE);
    // umount(8) has resolved the links, and refuses -t from a user.
    const { status, output } = await flushAndUnmount({
      mountpoint: target.isWellFormed() ? resolve(target) : target,
      flags: flags.filter((flag, i) => flag !== "-t" && flags[i - 1] !== "-t"),
    });
    process.stderr.write(output);
    return status;
  } catch (error) {
    return mount8StatusOf(reportFailure(failureOf(error)));
  }
}

interface Result {
  readonly status: number;
  readonly output: string;
}

const UNMOUNTED: Result = { status: 0, output: "" };

/** @throws CommandError if the mount cannot be flushed, and stays */
async function flushAndUnmount(request: Unmount): Promise<Result> {
  const mount = mountToFlush(request);
  if (mount === null) return await runUmount(request);
  const isLazy = request.flags.includes("-l");
  const insists = isLazy || request.flags.includes("-f");
  const isShutdown = isShuttingDown();
  // No later flush will have a network, so only the timeout of the mount's unit ends the one at shutdown.
  const limits = isShutdown ? null : FLUSH_LIMITS[insists ? "insisting" : "usual"];
  const found = isLazy ? null : findMountIfResponsive(mount.mountpoint);
  let unflushed: string | null = null;
  let result = UNMOUNTED;
  const attempt = async (): Promise<boolean> => {
    unflushed = await tryToFlush(mount, limits);
    if (unflushed !== null && !insists) throw refusal(unflushed);
    // A stop signal makes the mount process unmount by itself.
    result = mountAt(mount.mountpoint)?.id === mount.id ? await runUmount(request) : UNMOUNTED;
    return result.status === 0;
  };
  if (!(await (isShutdown ? pollUntil(attempt, BUSY_AT_SHUTDOWN) : attempt()))) {
    if (!isShutdown || process.geteuid?.() !== 0) return result;
    // The remaining applications would go on closing files after the node or the network has stopped.
    await unmount(mount.mountpoint, { wait: true, disconnect: true });
    return UNMOUNTED;
  }
  if (unflushed !== null) warn(`${unflushed}; it is unmounted, and its process keeps trying to flush, so do not power off`);
  // The process flushes the changes that were made since, and wipes its cache.
  else if (found !== null && (await openFilesElsewhere(found.entry)) === null) await untilEnded(found.entry, null);
  return result;
}

/**
 * The mount to flush, or null if the target is no kiseki mount of this mount namespace, or a bind mount whose original stays and is flushed
 * at its own unmount.
 */
function mountToFlush({ mountpoint, flags }: Unmount): MountEntry | null {
  const mounts = readMounts();
  const mount = mountAt(mountpoint, mounts);
  if (flags.includes("-N") || mount?.type !== MOUNT_TYPE) return null;
  // -f ends the connection of all copies.
  return flags.includes("-f") || mounts.find(({ device }) => device === mount.device) === mount ? mount : null;
}

/** Returns why the mount may still have changes that a later flush could store, or null. */
async function tryToFlush(mount: MountEntry, limits: typeof FLUSH_LIMITS.usual | null): Promise<string | null> {
  const { mountpoint } = mount;
  try {
    const flushing = limits === null ? flushUntilStored(mount) : flushWithNode(mount, limits.nodeMs, limits.totalMs);
    const ended = await reportWhenSlow(`flushing ${printable(mountpoint)}`, flushing);
    if (ended !== null) warn(`${mountpoint}: ${ended}; unflushed data is lost`);
    return null;
  } catch (error) {
    if (!(error instanceof CommandError)) throw error;
    const [cause = ""] = error.message.split(STAYS_MOUNTED);
    // A user may be allowed to unmount a filesystem without being allowed to enter it. Its process then flushes as it exits.
    if (error instanceof FlushDenied) return null;
    if (!(error instanceof ChangesLost)) return cause;
    warn(cause);
    return null;
  }
}

function refusal(cause: string): CommandError {
  const remedy = "Try again, detach it with umount -l, or discard the data with kiseki umount --force";
  return new CommandError(ExitStatus.failure, `${cause}; it stays mounted with its unflushed data. ${remedy}`);
}

async function runUmount({ mountpoint, flags }: Unmount): Promise<Result> {
  // This flag keeps umount(8) from accessing a mount that may hang. Only root may give it. BusyBox knows only the short flags.
  const asRoot = process.geteuid?.() === 0 ? ["-c"] : [];
  // The path of a bind mount need not be UTF-8, so it cannot be an argument. The slash protects a line feed at its end.
  const script = `path=$(cat; echo /); exec umount -i "$@" "\${path%/}"`;
  const child = Bun.spawn(["/bin/sh", "-c", script, "sh", ...asRoot, ...flags], {
    cwd: "/",
    env: process.env,
    stdio: [pathBytes(mountpoint), "inherit", "pipe"],
  });
  const [output, status] = await Promise.all([child.stderr.text(), child.exited]);
  return { status, output };
}

function isShuttingDown(): boolean {
  if (!existsSync("/run/systemd/system") || Bun.which("systemctl", { PATH: process.env.PATH ?? "" }) === null) return false;
  const { stdout } = Bun.spawnSync(["systemctl", "is-system-running"], { cwd: "/", env: process.env, timeout: SYSTEMCTL_TIMEOUT_MS });
  return stdout.toString().trim() === "stopping";
}
