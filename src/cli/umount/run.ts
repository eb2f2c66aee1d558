/** Implements `kiseki umount`: flushes, unmounts, and waits for the mount process to exit. */

import { stat } from "node:fs/promises";
import { dirname } from "node:path";
import { MNT_DETACH, MNT_FORCE } from "../../../ffi/libc/constants.ts";
import { LibcError } from "../../../ffi/libc/errors.ts";
import { umount2 } from "../../../ffi/libc/libc.ts";
import { lockPath, readPoolRecord } from "../../cache/pool/pool-record.ts";
import { Errno } from "../../fs/posix/errno.ts";
import { describeLosses } from "../../fs/recovery/losses.ts";
import { statError } from "../../mount/setup/mountpoint.ts";
import { CommandError, ExitStatus } from "../../process/failure.ts";
import { endByForce } from "../../process/lifecycle/end-by-force.ts";
import { findRuntimeEntry, findRuntimeFile, isRunning, type RuntimeEntry } from "../../process/lifecycle/runtime-file.ts";
import { JOB_SIGNALS } from "../../process/lifecycle/stop-signal.ts";
import { printable } from "../../process/printable.ts";
import { holderOfMount } from "../../process/system/mount-holders.ts";
import { mountAt } from "../../process/system/mountinfo.ts";
import { hasThreads } from "../../process/system/start-ticks.ts";
import { isKisekiMount, resolveMountpoint } from "../shared/mounts/mountpoint.ts";
import { humanBytes } from "../shared/output/quantities.ts";
import { DiskProbe } from "./disk-probe.ts";
import type { UmountOptions } from "./options.ts";

/** The polling interval for the mount process's exit. */
const EXIT_POLL_MS = 20;
/** How long to wait for a process's other threads after its main thread. One that is inside a hung system call never exits. */
const THREADS_TIMEOUT_MS = 5_000;
/** After this time, the command reports why it is waiting. */
const NOTICE_INTERVAL_MS = 3_000;
/** How long to wait for another mount namespace, such as an exiting container, to release the mount. It may hold the mount for days. */
const HELD_TIMEOUT_MS = 10_000;
/** The flush is abandoned after this time without a node. A mount detects a silent node within 6 s. */
const NODE_TIMEOUT_MS = 7_000;
/** A mount with nothing to flush completes its flush once it has detected the outage. That gets this long. */
const CLEAN_FLUSH_MS = 2_000;
const NODE_POLL_MS = 500;

/** The mount cannot be unmounted because a process uses it. */
export class MountBusy extends CommandError {}

/** The flush has reported a loss. Everything else is stored, and the next flush succeeds. */
export class ChangesLost extends CommandError {
  constructor(mountpoint: string, loss: string) {
    super(ExitStatus.failure, `${mountpoint}: ${loss}. Everything else is stored. It stays mounted; repeat the command to unmount it`);
  }
}

/** @throws CommandError if it is not mounted, is in use, or cannot be flushed (it then stays mounted). */
export async function unmount(text: string, options: UmountOptions): Promise<void> {
  const mountpoint = resolveMountpoint(text);
  if (!isKisekiMount(mountpoint)) {
    throw new CommandError(ExitStatus.failure, `${mountpoint}: not a kiseki mount; see: findmnt -t fuse.kiseki`);
  }
  const found = findRuntimeFile(mountpoint);
  const entry = found?.entry ?? null;
  // A mount without a process is stale, and can only be removed.
  const asked = entry !== null && options.force !== true;
  const ended = asked ? await reportWhenSlow(`flushing ${printable(mountpoint)}`, flushWithNode(mountpoint, entry.control)) : null;
  const loss = asked && ended === null ? await lossOf(entry.control) : null;
  const flushes = asked && ended === null && loss === null;
  if (loss !== null) process.stderr.write(`kiseki: ${printable(mountpoint)}: ${loss}\n`);
  if (ended !== null) process.stderr.write(`kiseki: ${printable(mountpoint)}: ${ended}; unflushed data is lost\n`);
  const leftAlone = found !== null && options.force === true ? endByForce(found.entry, found.path) : null;
  if (leftAlone !== null) process.stderr.write(`kiseki: process ${found?.entry.pid} was not killed: ${leftAlone}\n`);
  const device = mountAt(mountpoint)?.device ?? null;
  const wasKilled = found !== null && options.force === true && leftAlone === null;
  // A process that died earlier can have left a blocked thread too. The unmount itself would then wait for it.
  const isStuck = found === null && options.force === true && (await statError(mountpoint)) === "ETIMEDOUT";
  if (!((wasKilled || isStuck) && abortAndDetach(mountpoint))) detach(mountpoint, options);
  if (options.lazy === true) {
    console.log(`${printable(mountpoint)}: ${flushes ? "flushed; " : ""}unmounted, ends when its last file is closed`);
    return;
  }
  const holder = entry !== null && leftAlone === null ? await untilEnded(entry, device) : null;
  const lost = asked || entry === null ? "" : "; unflushed data is lost";
  const held = holder === null ? "" : `; ${holder} still has it in another mount namespace, and the mount ends with that namespace`;
  console.log(`${printable(mountpoint)}: ${flushes ? "flushed and unmounted" : `unmounted${lost}`}${held}`);
}

/** As flush(), but gives up when no storage node is reachable after `timeoutMs`. `control`: the mount's control socket. @throws CommandError */
export async function flushWithNode(mountpoint: string, control: string | null, timeoutMs = NODE_TIMEOUT_MS): Promise<string | null> {
  const isOver = new AbortController();
  const flushed = flushOrReportLoss(mountpoint, control, isOver.signal);
  if (control === null) return await flushed;
  try {
    const lost = nodeLost(control, timeoutMs, isOver.signal);
    return await Promise.race([flushed, lost.then((since) => Promise.reject(withoutNode(mountpoint, since)))]);
  } finally {
    isOver.abort();
  }
}

/** After a loss, the mount fails one fsync of its root. A second fsync distinguishes that report from a failed flush. */
async function flushOrReportLoss(mountpoint: string, control: string | null, isOver: AbortSignal): Promise<string | null> {
  try {
    return await flush(mountpoint, isOver);
  } catch (error) {
    const loss = isOver.aborted ? null : await lossOf(control);
    if (loss === null) throw error;
    await flush(mountpoint, isOver);
    throw new ChangesLost(mountpoint, loss);
  }
}

/** Describes the acknowledged changes that the mount could not apply; null: there are none, or the mount cannot say. */
export async function lossOf(control: string | null): Promise<string | null> {
  if (control === null) return null;
  const { ControlClient } = await import("../../cache/control/client.ts");
  return await new ControlClient(control).activity().then(
    ({ losses }) => describeLosses(losses),
    () => null,
  );
}

function withoutNode(mountpoint: string, since: string): CommandError {
  return new CommandError(
    ExitStatus.unreachable,
    `${mountpoint}: no storage node has responded since ${since}; it stays mounted and keeps unflushed data in memory until a node is back. --force discards that data`,
  );
}

/** Once `timeoutMs` has passed and the mount has no node, resolves to the time of the disconnect. Otherwise it never resolves. */
async function nodeLost(control: string, timeoutMs: number, isOver: AbortSignal): Promise<string> {
  const { ControlClient } = await import("../../cache/control/client.ts");
  const client = new ControlClient(control);
  const deadline = performance.now() + timeoutMs;
  while (!isOver.aborted) {
    await Bun.sleep(NODE_POLL_MS);
    if (performance.now() < deadline) continue;
    const since = await client.stats().then(
      ({ node }) => node?.lostSince ?? null,
      () => null,
    );
    if (since !== null && Date.now() - Date.parse(since) >= CLEAN_FLUSH_MS) return since;
  }
  return await new Promise<never>(() => {});
}

/**
 * Flushes the kernel's cache (syncfs), then the client's (fsync of the root directory). Returns null on success, or the reason why nothing
 * can ever be written again.
 */
async function flush(mountpoint: string, isOver: AbortSignal): Promise<string | null> {
  const notFlushed = (reason: string) =>
    new CommandError(
      ExitStatus.failure,
      `${mountpoint}: could not be flushed (${reason}); it stays mounted. --force discards unflushed data`,
    );
  try {
    await stat(mountpoint);
    // Only coreutils' sync reaches syncfs(2) from here; FUSE does not pass it on, which is why fsync follows.
    await sync(["-f", mountpoint], isOver);
    await sync([mountpoint], isOver);
    return null;
  } catch (error) {
    const { errno, message } = error as NodeJS.ErrnoException;
    if (errno === -Errno.EKEYREVOKED || message.endsWith("Key has been revoked")) return "the tenant was shredded";
    // A mount's root is stale for no other reason.
    if (errno === -Errno.ESTALE || message.endsWith("Stale file handle"))
      return (findRuntimeEntry(mountpoint)?.subdir ?? "/") === "/"
        ? "the namespace was deleted"
        : "the mounted directory or its namespace was deleted";
    throw notFlushed(message);
  }
}

/** Runs sync(1) as a child: a process that waits for a FUSE reply cannot exit, and this command must. @throws Error with its message */
async function sync(args: readonly string[], isOver: AbortSignal): Promise<void> {
  const child = Bun.spawn(["sync", ...args], {
    env: { ...process.env, LC_ALL: "C" },
    stdin: "ignore",
    stdout: "ignore",
    stderr: "pipe",
    // A leftover child would keep the mount busy.
    signal: isOver,
    killSignal: "SIGKILL",
  });
  const status = await child.exited;
  // kiseki run outlives signals to its whole process group or cgroup, and so must its flush.
  if (JOB_SIGNALS.some((signal) => signal === child.signalCode)) return await sync(args, isOver);
  if (status !== 0) throw new Error((await new Response(child.stderr).text()).trim().replace(/^sync: /, ""));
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
