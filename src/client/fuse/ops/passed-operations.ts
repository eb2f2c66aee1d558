/** The operations that differ on a passed device. Another process has mounted it, without the options that kiseki would have given. */

import { FsError } from "#client/fs/posix/errno.ts";
import { OpenFlag } from "#client/fs/posix/vfs.ts";
import { fuse_open_in } from "#ffi/libfuse3/kernel.ts";
import { BODY } from "../wire/requests.ts";
import { isChangingIoctl } from "./ioctls.ts";
import type { OperationContext } from "./operation-context.ts";
import type { Operation } from "./operations.ts";

const CHANGES: ReadonlySet<Operation["name"]> = new Set<Operation["name"]>([
  "setattr",
  "mknod",
  "mkdir",
  "symlink",
  "link",
  "unlink",
  "rmdir",
  "rename",
  "create",
  "write",
  "fallocate",
  "copy_file_range",
  "setxattr",
  "removexattr",
]);

export interface PassedDevice {
  /** The option ro, which the kernel may not know of. */
  readonly readOnly: boolean;
  /** This process replies to the kernel's INIT. */
  readonly isNew: boolean;
}

export function forPassedDevice(operations: readonly Operation[], { readOnly, isNew }: PassedDevice): Operation[] {
  // A call that has begun before the reply to INIT is checked against a placeholder of the root, which belongs to user 0. ESTALE makes
  // the kernel start again, and it then fetches the root's attributes first.
  let isRootPlaceholder = isNew;
  return operations.map((operation) => ({
    ...operation,
    call: (context) => {
      if (isRootPlaceholder && operation.name === "lookup") throw new FsError("ESTALE");
      if (operation.name === "getattr") isRootPlaceholder = false;
      if (readOnly && isChange(operation.name, context)) throw new FsError("EROFS");
      return operation.call(context);
    },
  }));
}

function isChange(name: Operation["name"], context: OperationContext): boolean {
  if (name === "ioctl") return isChangingIoctl(context);
  if (name !== "open") return CHANGES.has(name);
  return (context.request.u32(BODY + fuse_open_in.flags) & (OpenFlag.O_ACCMODE | OpenFlag.O_TRUNC)) !== OpenFlag.O_RDONLY;
}
