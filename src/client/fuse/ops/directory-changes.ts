/** Connects directory-changing calls, and replies that carry dentries, to dentry-tracker.ts. */
import { FsError } from "#client/fs/posix/errno.ts";
import type { Attr, Name } from "#client/fs/posix/vfs.ts";
import { FileType } from "#client/fs/records/inode-record.ts";
import type { MaybePromise } from "#common/async/maybe-promise.ts";
import type { KernelNames } from "../invalidate/dentry-tracker.ts";
import type { OperationContext } from "./operation-context.ts";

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

/** Records an entry for the thread `pid`, and returns whether the kernel may cache its dentry. Call it in the same tick as the reply. */
export function giveName({ vfs, names }: OperationContext, pid: number, { directory, name, attr }: NamedAttr): boolean {
  if (attr === null) names.lastEntries.noteAbsent(pid, directory, name);
  else names.lastEntries.note(pid, directory, name, attr.ino, giveAttributes(names, pid, attr) ? "directory" : "other");
  const isHeld = vfs.holdsName?.(directory, name, attr === null ? null : attr.ino) ?? true;
  return isHeld && names.given(directory, name, attr === null ? null : attr.ino);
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
    if (!(error instanceof FsError && error.code === "ESTALE")) names.finished(pid);
    throw error;
  };
  const finish = (value: T): T => {
    for (const directory of directories) if (names.lateAttributes?.changed(directory, pid)) notifier.invalidateAttributesNow(directory);
    leave();
    names.finished(pid);
    return value;
  };
  try {
    const result = call(context);
    return result instanceof Promise ? result.then(finish, fail) : finish(result);
  } catch (error) {
    return fail(error);
  }
}
