/** Connects directory-changing calls, and replies that carry dentries, to dentry-tracker.ts. */
import { FsError } from "#client/fs/posix/errno.ts";
import { type Attr, type Name, type Place, UNSEEN_PID, type Vfs } from "#client/fs/posix/vfs.ts";
import { FileType } from "#client/fs/records/inode-record.ts";
import type { MaybePromise } from "#common/async/maybe-promise.ts";
import type { KernelNames } from "../invalidate/dentry-tracker.ts";
import { GONE, UNKNOWN } from "../invalidate/name-expiries.ts";
import type { DentryCaching } from "../wire/replies.ts";
import type { RequestCaller } from "../wire/requests.ts";
import type { OperationContext, Requester } from "./operation-context.ts";

/** A directory entry. `attr` is null for a negative one. */
export interface NamedAttr {
  readonly directory: number;
  readonly name: Name;
  readonly attr: Attr | null;
}

/** Records attributes for the thread `pid`, and returns whether they are a directory's. Call it in the same tick as the reply. */
export function giveAttributes(names: KernelNames, pid: number, { ino, mode }: Attr): boolean {
  const isDirectory = (mode & FileType.MASK) === FileType.DIRECTORY;
  if (isDirectory) names.lateAttributes?.given(ino, pid);
  return isDirectory;
}

/** Threads without a pid cannot give way to an expiry, so a name that is likely to become outdated must time out soon. */
export function cachesBriefly(vfs: Vfs, directory: number, pid: number): boolean {
  return pid === UNSEEN_PID && vfs.isBusyDirectory?.(directory) === true;
}

/** Records an entry for the thread `pid`, and returns whether the kernel may cache its dentry. Call it in the same tick as the reply. */
export function giveName({ vfs, names }: OperationContext, pid: number, { directory, name, attr }: NamedAttr): DentryCaching {
  if (attr === null) names.lastEntries.noteAbsent(pid, directory, name);
  else names.lastEntries.note(pid, directory, name, attr.ino, giveAttributes(names, pid, attr) ? "directory" : "other");
  const isHeld = vfs.holdsName?.(directory, name, attr === null ? null : attr.ino) ?? true;
  return isHeld && names.given(directory, name, attr === null ? null : attr.ino, cachesBriefly(vfs, directory, pid));
}

/** Like giveName, for the entry that a call has created or opened. Its dentry replaces a negative one. */
export function giveNewName(context: OperationContext, { pid, caller }: Requester, entry: NamedAttr): DentryCaching {
  const caching = giveName(context, pid, entry);
  if (caching === false) replaceDentry(context.names, caller, entry, context.names.dentryOf(entry.directory, entry.name), GONE);
  return caching;
}

/**
 * Records that a change replaces the dentry `before` with `after`. The kernel does that only when the caller's thread runs again. Until then
 * other threads can use the old dentry, which is right only if the change itself has found the name in that state.
 */
export function replaceDentry(
  names: KernelNames,
  caller: RequestCaller | null,
  { directory, name }: Place,
  before: number | null,
  after: number | null,
): void {
  names.retarget(directory, name, before === GONE || before === caller?.foundAs(directory, name) ? after : UNKNOWN);
}

/** Runs a call during which the kernel holds these directories' locks. `isRepeatable`: the kernel retries it after ESTALE. */
export function changing<T>(
  context: OperationContext,
  directories: readonly number[],
  call: (context: OperationContext) => MaybePromise<T>,
  isRepeatable = true,
): MaybePromise<T> {
  const { names, notifier } = context;
  const { pid } = context.request;
  names.lastEntries.forget(pid);
  const entered = directories.map((directory) => names.enter(directory, isRepeatable, pid));
  const leave = (): void => {
    for (const one of entered) names.leave(one);
  };
  const fail = (error: unknown): never => {
    leave();
    if (!(error instanceof FsError && error.code === "ESTALE")) names.retrying.delete(pid);
    else for (const directory of directories) if (names.turnAway(directory, pid)) notifier.invalidateAttributesNow(directory);
    throw error;
  };
  const finish = (value: T): T => {
    for (const directory of directories) if (names.lateAttributes?.changed(directory, pid)) notifier.invalidateAttributesNow(directory);
    leave();
    names.retrying.delete(pid);
    return value;
  };
  try {
    const result = call(context);
    return result instanceof Promise ? result.then(finish, fail) : finish(result);
  } catch (error) {
    return fail(error);
  }
}
