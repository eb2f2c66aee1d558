/** Connects directory-changing calls, and replies that carry dentries, to dentry-tracker.ts. */
import { FsError } from "#client/fs/posix/errno.ts";
import type { Attr, Name } from "#client/fs/posix/vfs.ts";
import type { MaybePromise } from "#common/async/maybe-promise.ts";
import type { OperationContext } from "./operation-context.ts";

/** A directory entry. `attr` is null for a negative one. */
export interface NamedAttr {
  readonly directory: number;
  readonly name: Name;
  readonly attr: Attr | null;
}

/** Whether the kernel may cache a dentry. Call it in the same tick as the reply. */
export function mayKeepName({ vfs, names }: OperationContext, directory: number, name: Name, attr: Attr | null): boolean {
  const isHeld = vfs.holdsName?.(directory, name, attr === null ? null : attr.ino) ?? true;
  return isHeld && names.given(directory, name, attr !== null);
}

/** Runs a call during which the kernel holds these directories' locks. `isRepeatable`: the kernel retries it after ESTALE. */
export function changing<T>(
  context: OperationContext,
  directories: readonly number[],
  call: (context: OperationContext) => MaybePromise<T>,
  isRepeatable = true,
): MaybePromise<T> {
  const { names } = context;
  const { pid } = context.request;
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
