/** The parts of a request that are needed while it waits. They are copied, because the next request overwrites the buffer. */
import type { Name } from "#client/fs/posix/vfs.ts";
import * as k from "#ffi/libfuse3/kernel.ts";
import { BODY, type RequestReader } from "../wire/requests.ts";

export interface CallOrigin {
  readonly uid: number;
  /** The entry of the call's directory that it concerns, or "". A zero byte and a second name may follow. */
  readonly names: Name;
  /** The target directory of a rename, or null for any other call. */
  readonly newDirectory: number | null;
}

/** The position of the first name in the body of each request that has one. */
const NAME_OFFSETS: ReadonlyMap<number, number> = new Map([
  [k.FUSE_LOOKUP, 0],
  [k.FUSE_UNLINK, 0],
  [k.FUSE_RMDIR, 0],
  [k.FUSE_SYMLINK, 0],
  [k.FUSE_CREATE, k.fuse_create_in.SIZE],
  [k.FUSE_MKDIR, k.fuse_mkdir_in.SIZE],
  [k.FUSE_MKNOD, k.fuse_mknod_in.SIZE],
  [k.FUSE_LINK, k.fuse_link_in.SIZE],
  [k.FUSE_RENAME, k.fuse_rename_in.SIZE],
  [k.FUSE_RENAME2, k.fuse_rename2_in.SIZE],
]);

export function originOf(request: RequestReader): CallOrigin {
  const offset = NAME_OFFSETS.get(request.opcode);
  const isRename = request.opcode === k.FUSE_RENAME || request.opcode === k.FUSE_RENAME2;
  return {
    uid: request.uid,
    names: offset === undefined ? "" : request.lastString(BODY + offset),
    newDirectory: isRename ? request.inoAt(BODY + k.fuse_rename_in.newdir) : null,
  };
}
