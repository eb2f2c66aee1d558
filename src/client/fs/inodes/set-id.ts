/** The rules for clearing set-id bits. */

import type { Caller } from "../posix/vfs.ts";

/** S_ISUID, S_ISGID and the group's execute bit (stat(2)). */
const SET_UID = 0o4000;
const SET_GID = 0o2000;
const GROUP_EXECUTE = 0o010;

/**
 * The mode after a chown(2), or an unprivileged write(2) or truncate(2). Members of the group keep S_ISGID if the group's execute bit is
 * clear, as in setattr_should_drop_sgid() in the kernel's fs/attr.c.
 */
export function withoutSetId({ mode, gid }: { readonly mode: number; readonly gid: number }, caller: Caller): number {
  const cleared = mode & ~SET_UID;
  if ((cleared & SET_GID) === 0) return cleared;
  const keeps = (cleared & GROUP_EXECUTE) === 0 && (caller.uid === 0 || caller.isInGroup?.(gid) === true);
  return keeps ? cleared : cleared & ~SET_GID;
}

/** The mode after `caller` has changed the content. */
export function modeAfterWrite(inode: { readonly mode: number; readonly gid: number }, caller: Caller): number {
  return caller.killPriv === true ? withoutSetId(inode, caller) : inode.mode;
}
