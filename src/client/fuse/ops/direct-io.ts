/**
 * The kernel has two ways to do O_DIRECT, and the reply to an open selects one:
 *
 *                             with FOPEN_DIRECT_IO    without it ("generic"), and for all asynchronous I/O
 *   the parts of one call     one after the other     all at once
 *   overwrites of one file    concurrent              one system call at a time
 *   a signal                  sends INTERRUPT         sends nothing, so ../loop/waiting-calls.ts looks for it
 *   an extending write fails  nothing follows         the kernel truncates the file to the size that it knows: see SetAttr.mayBeRollback
 *
 * No part says that it is the last, so each must be on the node before its reply. The first way thus stores 1 MiB in each round trip.
 */
import { type HandleId, OpenFlag } from "#client/fs/posix/vfs.ts";
import { FUSE_READ, FUSE_WRITE, fuse_write_in } from "#ffi/libfuse3/kernel.ts";
import { BODY, type RequestReader } from "../wire/requests.ts";

/** Whether a descriptor is likely to write in bulk. A database opens an existing file for reading and writing, and needs concurrent calls. */
export function prefersGenericDirectIo(flags: number, isEmpty: boolean): boolean {
  const access = flags & OpenFlag.O_ACCMODE;
  return access === OpenFlag.O_WRONLY || (access === OpenFlag.O_RDWR && isEmpty);
}

/** The handle of an O_DIRECT read or write; null for any other request. The two requests have the same layout. */
export function directHandleOf(request: RequestReader): HandleId | null {
  const { opcode } = request;
  if (opcode !== FUSE_READ && opcode !== FUSE_WRITE) return null;
  return (request.u32(BODY + fuse_write_in.flags) & OpenFlag.O_DIRECT) === 0 ? null : request.u64(BODY + fuse_write_in.fh);
}
