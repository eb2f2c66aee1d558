/** flock(2) and fcntl(2) lock requests. The kernel's ranges are inclusive, and the Vfs's are half-open. */

import { FsError } from "#client/fs/posix/errno.ts";
import { after, type ConflictingLock, type LockRequest, type Offset } from "#client/fs/posix/vfs.ts";
import type { MaybePromise } from "#common/async/maybe-promise.ts";
import * as k from "#ffi/libfuse3/kernel.ts";
import { BODY, type RequestReader } from "../wire/requests.ts";
import type { OperationContext } from "./operation-context.ts";

const TYPES = { [k.F_RDLCK]: "read", [k.F_WRLCK]: "write", [k.F_UNLCK]: "unlock" } as const;

/** Converts an inclusive end to an exclusive one. */
function next(last: Offset): Offset {
  return typeof last === "number" && last < Number.MAX_SAFE_INTEGER ? last + 1 : BigInt(last) + 1n;
}

/** The kernel's scrambled 64-bit lock owner, as a string. */
export function lockOwner(request: RequestReader, at: number): string {
  return `${request.u32(at + 4).toString(36)}.${request.u32(at).toString(36)}`;
}

function lockRequest(request: RequestReader): LockRequest {
  const at = k.fuse_lk_in;
  const lock = BODY + at.lk;
  const type = TYPES[request.u32(lock + k.fuse_file_lock.type) as keyof typeof TYPES];
  if (type === undefined) throw new FsError("EINVAL");
  return {
    isFlock: (request.u32(BODY + at.lk_flags) & k.FUSE_LK_FLOCK) !== 0,
    type,
    start: request.offset(lock + k.fuse_file_lock.start),
    end: next(request.offset(lock + k.fuse_file_lock.end)),
    owner: lockOwner(request, BODY + at.owner),
    pid: request.u32(lock + k.fuse_file_lock.pid),
  };
}

export function getLock({ vfs, request }: OperationContext): MaybePromise<ConflictingLock | null> {
  if (vfs.testLock === undefined) throw new FsError("ENOSYS");
  return vfs.testLock(request.ino, request.u64(BODY + k.fuse_lk_in.fh), lockRequest(request));
}

export function setLock({ vfs, request, caller, sizes }: OperationContext): MaybePromise<void> {
  if (vfs.setLock === undefined) throw new FsError("ENOSYS");
  const wait = request.opcode === k.FUSE_SETLKW;
  const [{ ino }, lock] = [request, lockRequest(request)];
  const done = vfs.setLock(caller(), ino, request.u64(BODY + k.fuse_lk_in.fh), lock, wait);
  // The holder must see all earlier writes, even with a call that never asks for the size, such as sendfile(2).
  return lock.type === "unlock" ? done : after(done, () => after(sizes.align(ino), () => undefined));
}
