/**
 * Lookups of a directory that another mount has moved to another parent. The kernel allows one dentry for each directory, so the lookup
 * moves the old one. That fails with ESTALE while any rename of this mount is in progress, or the old parent is locked (__d_unalias() in
 * fs/dcache.c). The mount does not see that failure.
 *
 * - A rename would always fail, so it gets a placeholder (rename-race.ts), which has no old dentry. It gets none once the kernel may have
 *   moved the dentry, because a placeholder would drop that, with its mounts and the path of a working directory.
 * - A second lookup may be the kernel's retry, so the old dentry is dropped before it. That helps unless an application still uses it.
 */
import { isStale } from "#client/fs/posix/errno.ts";
import type { Place } from "#client/fs/posix/vfs.ts";
import { withTimeout } from "#common/async/timeout.ts";
import { pathCallOf } from "#common/process/system/current-syscall.ts";
import { BLOCKED_MS } from "../invalidate/name-notifier.ts";
import { progress } from "./move-progress.ts";
import type { OperationContext } from "./operation-context.ts";
import type { Placeholder } from "./rename-race.ts";

/** Resolves to the placeholder that the lookup must get instead of the directory, or to null. */
export function afterMove(context: OperationContext, pid: number, former: Place | null | undefined): Promise<Placeholder | null> | null {
  return former == null || progress.get(former) === "dropped" ? null : prepare(context, pid, former);
}

async function prepare(context: OperationContext, pid: number, former: Place): Promise<Placeholder | null> {
  if (!progress.has(former) && context.names.retrying.isFirstAttempt(pid) && (await pathCallOf(pid)) === "rename") return "silent";
  const before = progress.get(former);
  const next = before === "looked up" ? drop(context, former) : (before ?? "looked up");
  progress.set(former, next);
  // The drop needs the old parent's lock, which this call may have.
  if (next instanceof Promise) await withTimeout(next, BLOCKED_MS);
  return null;
}

async function drop({ vfs, notifier }: OperationContext, former: Place): Promise<void> {
  const isAbsent = async (): Promise<boolean> => (await vfs.lookup(former.directory, former.name)) === null;
  // Dropping the dentry of a name that exists would detach the mounts on it.
  if (await isAbsent().catch(isStale)) await notifier.invalidateEntry(former.directory, former.name);
  progress.set(former, "dropped");
}
