/** The requests that a handover must still serve while it waits for those in flight (handover.ts). */
import * as k from "#ffi/libfuse3/kernel.ts";
import type { RequestReader } from "../wire/requests.ts";

/** The senders of these requests can hold the lock of a file or of a page. A writer asks for the file's capabilities by GETXATTR. */
const LOCK_HOLDERS: ReadonlySet<number> = new Set([
  k.FUSE_READ,
  k.FUSE_WRITE,
  k.FUSE_SETATTR,
  k.FUSE_FSYNC,
  k.FUSE_FALLOCATE,
  k.FUSE_LSEEK,
  k.FUSE_COPY_FILE_RANGE,
  k.FUSE_GETXATTR,
]);

/**
 * Whether the probe or an invalidation may be waiting for this request. The probe's path begins with a check of the root's attributes.
 * The GETATTR of a file is left out, although SEEK_END holds a lock for it: it starts further probes, so the handover would never end.
 */
export function mayBlockOthers({ opcode, ino, rootIno }: RequestReader): boolean {
  return LOCK_HOLDERS.has(opcode) || (opcode === k.FUSE_GETATTR && ino === rootIno);
}
