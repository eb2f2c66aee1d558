/** Classifies the side effects that a request can have after its caller has stopped waiting (waiting-calls.ts). */

import { OpenFlag, type ReadResult } from "#client/fs/posix/vfs.ts";
import { fuse_open_in } from "#ffi/libfuse3/kernel.ts";
import type { DirectoryBuffer } from "../ops/directory-buffer.ts";
import { isChangingIoctl } from "../ops/ioctls.ts";
import type { CreateReply, OpendirReply, OpenReply } from "../ops/open.ts";
import type { OperationContext } from "../ops/operation-context.ts";
import type { Operation } from "../ops/operations.ts";
import { BODY } from "../wire/requests.ts";

/**
 * commits    it changes something on the node, and is in doubt from its start
 * buffers    a write: it needs no node while there is memory, and calls Caller.beforeEffect
 * none       it only reads or flushes, or is a lock, which calls Caller.beforeEffect
 */
export type Effect = "commits" | "buffers" | "none";

export function effectOf(name: Operation["name"], context: OperationContext): Effect {
  switch (name) {
    case "write":
      return "buffers";
    case "open":
      return (context.request.u32(BODY + fuse_open_in.flags) & OpenFlag.O_TRUNC) === 0 ? "none" : "commits";
    case "ioctl":
      return isChangingIoctl(context) ? "commits" : "none";
    case "create":
    case "mknod":
    case "mkdir":
    case "symlink":
    case "link":
    case "unlink":
    case "rmdir":
    case "rename":
    case "setattr":
    case "setxattr":
    case "removexattr":
    case "fallocate":
    case "copy_file_range":
      return "commits";
    default:
      return "none";
  }
}

/** Frees the handle or memory of a result that is never sent to the kernel. */
export async function discardResult(context: OperationContext, name: Operation["name"], ino: number, result: unknown): Promise<void> {
  const { vfs, modes, directories } = context;
  if (name === "read") (result as ReadResult).release?.();
  else if (name === "readdir" || name === "readdirplus") directories.giveBack(result as DirectoryBuffer);
  else if (name === "opendir") await vfs.releasedir((result as OpendirReply).handle);
  else if (name === "open" || name === "create") {
    const file = name === "open" ? ino : (result as CreateReply).attr.ino;
    const { handle } = (result as OpenReply).opened;
    modes?.leave(file, handle);
    await vfs.release(file, handle);
  }
}
