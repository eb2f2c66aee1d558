/**
 * Stores and enforces chattr(1) flags. The kernel does not enforce them for FUSE, so all checks are here. They mirror Linux's (fs/namei.c,
 * fs/attr.c, fs/open.c, fs/xattr.c) and fail with EPERM, also for root.
 */
import { FsError } from "../posix/errno.ts";
import { type Caller, InodeFlag, OpenFlag, type SetAttr, UNKNOWN_ID } from "../posix/vfs.ts";
import type { Inode } from "./inode.ts";

/** Supported flags. NODUMP is stored but has no effect: dump(8) does not support kiseki. */
const KNOWN_FLAGS = InodeFlag.IMMUTABLE | InodeFlag.APPEND | InodeFlag.NODUMP | InodeFlag.NOATIME;
/** Changing these needs CAP_LINUX_IMMUTABLE. The caller's capabilities are unknown here, so it must be root. */
const PRIVILEGED_FLAGS = InodeFlag.IMMUTABLE | InodeFlag.APPEND;

function has(inode: Inode, flags: number): boolean {
  return (inode.stored.flags & flags) !== 0;
}

function refuse(inode: Inode, flags: number): void {
  if (has(inode, flags)) throw new FsError("EPERM");
}

/**
 * Checks that the caller may set these flags. Linux does so itself from 5.13 on, and so whenever it withholds the user.
 * @throws FsError EOPNOTSUPP for unsupported flags; EPERM
 */
export function requireMaySetFlags(inode: Inode, caller: Caller, flags: number): void {
  if ((flags & ~KNOWN_FLAGS) !== 0) throw new FsError("EOPNOTSUPP");
  if (caller.uid === UNKNOWN_ID) return;
  const isRoot = caller.uid === 0;
  if (!isRoot && (caller.uid !== inode.uid || ((inode.stored.flags ^ flags) & PRIVILEGED_FLAGS) !== 0)) throw new FsError("EPERM");
}

/** Checks a setattr against the flags. An append-only inode only allows setting its times to now. @throws FsError EPERM */
export function requireMaySetAttributes(inode: Inode, change: SetAttr): void {
  refuse(inode, InodeFlag.IMMUTABLE);
  const isTouch = Object.entries(change).every(([field, value]) => (field === "atime" || field === "mtime") && value === "now");
  if (!isTouch) refuse(inode, InodeFlag.APPEND);
}

/** Checks that the flags allow changing extended attributes, or adding or removing a link. @throws FsError EPERM */
export function requireMayChange(inode: Inode): void {
  refuse(inode, InodeFlag.IMMUTABLE | InodeFlag.APPEND);
}

/** Checks that the flags allow adding an entry to a directory. @throws FsError EPERM */
export function requireMayAdd(dir: Inode): void {
  refuse(dir, InodeFlag.IMMUTABLE);
}

/** Checks that the flags allow removing the entry of `inode` from a directory. @throws FsError EPERM */
export function requireMayRemove(dir: Inode, inode: Inode): void {
  requireMayChange(dir);
  requireMayChange(inode);
}

/** Checks an open(2) against the flags. @throws FsError EPERM */
export function requireMayOpen(inode: Inode, flags: number): void {
  const writes = (flags & OpenFlag.O_ACCMODE) !== OpenFlag.O_RDONLY || (flags & OpenFlag.O_TRUNC) !== 0;
  if (!writes) return;
  refuse(inode, InodeFlag.IMMUTABLE);
  if ((flags & OpenFlag.O_APPEND) === 0 || (flags & OpenFlag.O_TRUNC) !== 0) refuse(inode, InodeFlag.APPEND);
}

/** Checks a write through a descriptor, which may be older than the flags. @throws FsError EPERM */
export function requireMayWrite(inode: Inode, append: boolean): void {
  if (inode.stored.flags !== 0) refuse(inode, append ? InodeFlag.IMMUTABLE : PRIVILEGED_FLAGS);
}
