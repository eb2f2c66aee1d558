/**
 * Holds the requests for the attributes of a barred directory (../invalidate/name-expiries.ts).
 *
 * A thread that had entered the directory before the bar can get its lock, and then checks its permission again. That request looks like any
 * other, but the expiry waits for it. Only /proc tells them apart:
 *   - A mount of root reads the thread's stack, and lets the lock's holder pass.
 *   - A mount that may trace the thread reads its system call. If the kernel would retry that, it gives way.
 *   - Otherwise the holder waits too, until the dentries have timed out.
 */
import { FsError } from "#client/fs/posix/errno.ts";
import { UNSEEN_PID } from "#client/fs/posix/vfs.ts";
import { withTimeout } from "#common/async/timeout.ts";
import { countingExpiry } from "#common/metrics/expired-waits.ts";
import { pathCallOf, permissionCheckOf } from "#common/process/system/current-syscall.ts";
import type { KernelNames } from "../invalidate/dentry-tracker.ts";

/** How long a request is held before its thread is suspected of blocking the expiry. An expiry that has the lock is usually over by then. */
const SUSPECT_AFTER_MS = 20;
/** How long a retried call waits for the expiry that it has given way to. It ends before the directory would be barred. */
const RETRY_WAIT_MS = 50;

/** A promise to await before the directory's attributes are read for this thread, or null. It rejects with FsError ESTALE. */
export function beforeEntering(names: KernelNames, directory: number, pid: number): Promise<unknown> | null {
  const expiry = names.expiries.of(directory);
  if (expiry === undefined) return null;
  if (expiry.bar !== "none") return passBar(names, directory, pid);
  // The call has begun before any bar, so it may go on in any case.
  return pid === UNSEEN_PID || names.isFirstAttempt(pid) ? null : countingExpiry("retried_lookup", expiry.over, RETRY_WAIT_MS);
}

async function passBar(names: KernelNames, directory: number, pid: number): Promise<void> {
  const expiry = names.expiries.of(directory);
  if (expiry?.bar === "raised") {
    const isOver = expiry.over.then(() => true);
    do {
      if (await withTimeout(isOver, SUSPECT_AFTER_MS)) return;
    } while (names.hasCall(directory));
    if (await Promise.race([mayPass(names, pid), isOver])) return;
  }
  await expiry?.over;
}

/** @throws FsError ESTALE: the thread gives way */
async function mayPass(names: KernelNames, pid: number): Promise<boolean> {
  // This returns once the thread sleeps, and only then is its stack complete.
  const call = await pathCallOf(pid);
  const purpose = await permissionCheckOf(pid);
  if (purpose !== "unknown") return purpose === "change";
  if ((call === "rename" || call === "change") && names.isFirstAttempt(pid)) throw new FsError("ESTALE");
  return false;
}
