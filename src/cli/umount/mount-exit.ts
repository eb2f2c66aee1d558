/**
 * The end of a mount's process after an unmount. The kernel ends the connection only when the last reference is gone, and every mount
 * namespace that was created meanwhile (a container, a Slurm job, unshare) can hold a copy for days.
 */

import { dirname } from "node:path";
import { lockPath, readPoolRecord } from "#client/cache/pool/pool-record.ts";
import { ControlClient } from "#client/control/client.ts";
import { ProcessTooOld } from "#client/control/control.ts";
import { pollUntil } from "#common/async/poll.ts";
import { CommandError, ExitStatus } from "#common/process/failure.ts";
import { askToStop } from "#common/process/lifecycle/end-by-force.ts";
import type { RuntimeEntry } from "#common/process/lifecycle/runtime-file.ts";
import { printable } from "#common/process/printable.ts";
import { holderOfMount } from "#common/process/system/mount-holders.ts";
import type { MountEntry } from "#common/process/system/mountinfo.ts";
import { hasThreads, isRunning } from "#common/process/system/start-ticks.ts";
import type { FoundMount } from "../shared/mounts/find-mount.ts";
import { humanBytes } from "../shared/output/quantities.ts";
import { DiskProbe } from "./disk-probe.ts";

/** The polling interval for the mount process's exit. */
const EXIT_POLL_MS = 20;
/** How long to wait for a process's other threads after its main thread. One that is inside a hung system call never exits. */
const THREADS_TIMEOUT_MS = 5_000;
/** After this time, the command reports why it is waiting. */
export const NOTICE_INTERVAL_MS = 3_000;
/** How long to wait for another mount namespace, such as an exiting container, to release the mount. */
const HELD_TIMEOUT_MS = 10_000;
/** A stopped mount serves open files for 10 s, and requests in flight for 5 s more. */
const STOP_TIMEOUT_MS = 60_000;
/** This delay is enough for the process to notice the end of its connection, and for the kernel to report the last closed files. */
const SETTLE_MS = 1_000;

/**
 * The number of open files, or null if the process has stopped serving or its control socket is out of reach. The process closes the socket
 * before its last flush and the wipe. One that is too old to tell counts as busy.
 */
async function openFilesOf({ control }: RuntimeEntry): Promise<number | null> {
  if (control === null) return null;
  return await new ControlClient(control).activity().then(
    ({ openFiles }) => openFiles,
    (error: unknown) => (error instanceof ProcessTooOld ? Number.POSITIVE_INFINITY : null),
  );
}

/** The open files of a mount that still serves after its unmount. null: it does not. */
export async function openFilesElsewhere(entry: RuntimeEntry): Promise<number | null> {
  const hasEnded = await pollUntil(async () => (await openFilesOf(entry)) === null, { everyMs: EXIT_POLL_MS, timeoutMs: SETTLE_MS });
  return hasEnded ? null : await openFilesOf(entry);
}

/**
 * Ends a mount that was flushed and unmounted here, whoever still has it, and waits for its process.
 * @param mount null: it was unmounted earlier
 * @throws CommandError
 */
export async function disconnect({ entry, path }: FoundMount, mount: MountEntry | null): Promise<void> {
  const failure = (why: string): CommandError =>
    new CommandError(ExitStatus.failure, `${entry.mountpoint}: unmounted, but process ${entry.pid} was not ended: ${why}`);
  const spared = askToStop(entry, path, mount);
  if (spared !== null) throw failure(spared);
  if ((await untilExited(entry, STOP_TIMEOUT_MS, async () => ((await openFilesOf(entry)) === null ? null : "its last users"))) !== null)
    throw failure("it ignores stop signals while its kiseki run lives");
}

/** Waits for the process of an unmounted mount. Returns the holder that keeps the mount alive, or null. */
export function untilEnded(entry: RuntimeEntry, device: string | null): Promise<string | null> {
  return untilExited(entry, HELD_TIMEOUT_MS, async () => {
    const holder = device === null ? null : holderOfMount(device);
    // /proc does not show a namespace that only a bind mount keeps, nor one of a hidden process or of another pid namespace.
    return holder ?? ((await openFilesOf(entry)) === null ? null : "an unknown holder");
  });
}

/**
 * Waits for the mount process, which wipes its disk cache before it exits, and reports progress if that is slow. Returns null if the
 * process has exited or its cache disk hangs, or the holder that is left after `heldMs`.
 */
async function untilExited(entry: RuntimeEntry, heldMs: number, findHolder: () => Promise<string | null>): Promise<string | null> {
  const heldUntil = performance.now() + heldMs;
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
    const holder = await findHolder();
    if (holder !== null && disk === "well" && performance.now() > heldUntil) return holder;
    process.stderr.write(`kiseki: ${holder === null ? describeShutdown(entry) : `waiting for ${holder} to release the mount`} ...\n`);
  }
  await untilReleased(entry.keeper === null ? [entry] : [entry, entry.keeper]);
  return null;
}

/** The caller may next unmount the cache's disk or remove the job's cgroup, which the other threads use until they have exited too. */
async function untilReleased(processes: readonly Pick<RuntimeEntry, "pid" | "startTicks">[]): Promise<void> {
  await pollUntil(() => !processes.some(hasThreads), { everyMs: EXIT_POLL_MS, timeoutMs: THREADS_TIMEOUT_MS });
}

function describeShutdown({ control, pid }: RuntimeEntry): string {
  const wipe = control === null ? null : (readPoolRecord(lockPath(dirname(control)))?.wipe ?? null);
  if (wipe === null || wipe.bytesTotal === 0) return `waiting for process ${pid} to exit`;
  const percent = Math.floor((wipe.bytesDone / wipe.bytesTotal) * 100);
  return `wiping the disk cache: ${percent} % of ${humanBytes(wipe.bytesTotal)}`;
}
