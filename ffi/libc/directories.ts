/** The calls with which a mount's lister and probe use the mount. Detached copies and file handles need Linux 5.2 and root. */
import { dlopen, FFIType } from "bun:ffi";
import { constants } from "node:fs";
import { O_CLOEXEC } from "./constants.ts";
import { LibcError } from "./errors.ts";
import { close, errno } from "./libc.ts";

/** asm-generic/unistd.h, linux/mount.h, linux/fcntl.h, linux/stat.h: the same on every architecture. */
const SYS_OPEN_TREE = 428;
const OPEN_TREE_CLONE = 1;
const AT_FDCWD = -100;
const AT_SYMLINK_NOFOLLOW = 0x100;
const AT_STATX_DONT_SYNC = 0x4000;
const STATX_BASIC_STATS = 0x7ff;
const STATX_AT = { uid: 20, gid: 24, mode: 28, size: 40 } as const;
const STATX_BYTES = 256;
/** asm/unistd_64.h, asm-generic/unistd.h */
const SYS_GETDENTS64 = process.arch === "x64" ? 217 : 61;
/** struct linux_dirent64; see getdents(2). */
const linux_dirent64 = { d_reclen: 16, d_name: 19 } as const;

const OPEN_FLAGS = constants.O_RDONLY | constants.O_DIRECTORY | O_CLOEXEC;

const libc = dlopen("libc.so.6", {
  // glibc has no wrapper for getdents64 before 2.30, and for open_tree before 2.36.
  syscall: { args: ["i64", "i64", "ptr", "i64"], returns: FFIType.i64_fast },
  openat: { args: ["int", "ptr", "int"], returns: "int" },
  open_by_handle_at: { args: ["int", "ptr", "int"], returns: "int" },
  lremovexattr: { args: ["ptr", "ptr"], returns: "int" },
  statx: { args: ["int", "ptr", "int", "u32", "ptr"], returns: "int" },
}).symbols;

const status = new Uint8Array(STATX_BYTES);

/** Creates a detached copy of a mount (open_tree(2)), whose use does not make the original busy. Returns an O_PATH descriptor, or -errno. */
export function copyMount(mountpoint: string): number {
  const flags = OPEN_TREE_CLONE | O_CLOEXEC | AT_SYMLINK_NOFOLLOW;
  const tree = Number(libc.syscall(SYS_OPEN_TREE, AT_FDCWD, Buffer.from(`${mountpoint}\0`), flags));
  return tree < 0 ? -errno() : tree;
}

/** Opens a mount's root in a detached copy of it. @throws LibcError */
export function openDetached(mountpoint: string): number {
  const tree = copyMount(mountpoint);
  if (tree < 0) throw new LibcError("open_tree", -tree);
  try {
    const root = libc.openat(tree, Buffer.from(".\0"), OPEN_FLAGS);
    if (root < 0) throw new LibcError("openat", errno());
    return root;
  } finally {
    close(tree);
  }
}

/** open_by_handle_at(2) of a directory. `handle` is a struct file_handle. Returns the descriptor, or -errno. */
export function openByHandle(root: number, handle: Uint8Array): number {
  const fd = libc.open_by_handle_at(root, handle, OPEN_FLAGS);
  return fd < 0 ? -errno() : fd;
}

/** Reads a directory's next entries into `buffer`, and returns the last one's name with its NUL. null: at the end, or after an error. */
export function readEntries(fd: number, buffer: Buffer): Uint8Array | null {
  const length = Number(libc.syscall(SYS_GETDENTS64, fd, buffer, buffer.length));
  let last = -1;
  for (let at = 0; at < length; at += buffer.readUInt16LE(at + linux_dirent64.d_reclen)) last = at;
  return last < 0 ? null : buffer.subarray(last + linux_dirent64.d_name, length);
}

/** Resolves a name in a directory, and ignores the result. */
export function resolveName(fd: number, name: Uint8Array): void {
  libc.statx(fd, name, AT_SYMLINK_NOFOLLOW | AT_STATX_DONT_SYNC, 0, status);
}

/** Resolves a path. Returns the size, mode, user and group that the kernel has cached for the file, or only -errno. */
export function cachedAttributes(path: string): (bigint | number)[] {
  const result = libc.statx(AT_FDCWD, Buffer.from(`${path}\0`), AT_SYMLINK_NOFOLLOW | AT_STATX_DONT_SYNC, STATX_BASIC_STATS, status);
  if (result < 0) return [-errno()];
  const [found, { size, mode, uid, gid }] = [Buffer.from(status), STATX_AT];
  return [found.readBigUInt64LE(size), found.readUInt16LE(mode), found.readUInt32LE(uid), found.readUInt32LE(gid)];
}

/** lremovexattr(2). Returns 0 or -errno. */
export function removeAttribute(path: string, name: string): number {
  return libc.lremovexattr(Buffer.from(`${path}\0`), Buffer.from(`${name}\0`)) < 0 ? -errno() : 0;
}
