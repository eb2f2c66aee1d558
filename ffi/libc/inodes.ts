/** The calls on files that node:fs lacks, or whose times it rounds. Names and paths have one character for each byte. */
import { dlopen, FFIType } from "bun:ffi";
import { ENOENT, ENXIO } from "./constants.ts";
import { LibcError } from "./errors.ts";
import { errno } from "./libc.ts";

/** asm-generic/fcntl.h, linux/fcntl.h, linux/stat.h, linux/fadvise.h */
export const O_PATH = 0o10000000;
const AT_FDCWD = -100;
const AT_SYMLINK_NOFOLLOW = 0x100;
const AT_EMPTY_PATH = 0x1000;
const STATX_BASIC_STATS = 0x7ff;
const UTIME_OMIT = (1 << 30) - 2;
const POSIX_FADV_DONTNEED = 4;
/** asm/unistd_64.h, asm-generic/unistd.h. glibc has no symbols for these before 2.30 and 2.33. */
const SYS = process.arch === "x64" ? { getdents64: 217, mknodat: 259 } : { getdents64: 61, mknodat: 33 };
/** Offsets in struct statx (statx(2)) and struct linux_dirent64 (getdents(2)). */
const statx = {
  nlink: 16,
  uid: 20,
  gid: 24,
  mode: 28,
  ino: 32,
  size: 40,
  blocks: 48,
  atime: 64,
  ctime: 96,
  mtime: 112,
  rdev: 128,
  dev: 136,
};
const linux_dirent64 = { d_reclen: 16, d_type: 18, d_name: 19 };
/** d_type is the S_IFMT part of a mode, shifted right by this. */
const TYPE_SHIFT = 12;

const libc = dlopen("libc.so.6", {
  syscall: { args: ["i64", "i64", "ptr", "i64", "i64"], returns: FFIType.i64_fast },
  statx: { args: ["int", "ptr", "int", "u32", "ptr"], returns: "int" },
  readlinkat: { args: ["int", "ptr", "ptr", "u64"], returns: FFIType.i64_fast },
  utimensat: { args: ["int", "ptr", "ptr", "int"], returns: "int" },
  listxattr: { args: ["ptr", "ptr", "u64"], returns: FFIType.i64_fast },
  getxattr: { args: ["ptr", "ptr", "ptr", "u64"], returns: FFIType.i64_fast },
  setxattr: { args: ["ptr", "ptr", "ptr", "u64", "int"], returns: "int" },
  removexattr: { args: ["ptr", "ptr"], returns: "int" },
  lseek: { args: ["int", "i64", "int"], returns: FFIType.i64_fast },
  syncfs: { args: ["int"], returns: "int" },
  posix_fadvise: { args: ["int", "i64", "i64", "int"], returns: "int" },
  strerror: { args: ["int"], returns: "cstring" },
}).symbols;

/**
 * The buffer for the results of system calls. Its size is the limit of an extended attribute, and of the list of their names
 * (linux/limits.h).
 */
const result = Buffer.alloc(65_536);

interface Timespec {
  sec: number;
  nsec: number;
}

export interface InodeStatus {
  /** The device that holds the file, as "MAJOR:MINOR". */
  readonly device: string;
  readonly ino: bigint;
  readonly mode: number;
  readonly nlink: number;
  readonly uid: number;
  readonly gid: number;
  /** A special file's device number, in the kernel's encoding of 32 bits, which mknod(2) and FUSE use. */
  readonly rdev: number;
  readonly size: number;
  readonly blocks: number;
  readonly atime: Timespec;
  readonly mtime: Timespec;
  readonly ctime: Timespec;
}

function cString(text: string): Buffer {
  return Buffer.from(`${text}\0`, "latin1");
}

function check(call: string, value: number | bigint): number {
  if (value < 0) throw new LibcError(call, errno());
  return Number(value);
}

function int64At(at: number): number {
  return result.readInt32LE(at + 4) * 2 ** 32 + result.readUInt32LE(at);
}

function timeAt(at: number): Timespec {
  return { sec: int64At(at), nsec: result.readUInt32LE(at + 8) };
}

/**
 * The status of a name in a directory, or of `fd` itself if the name is empty. Follows no link. null: it does not exist.
 * @throws LibcError
 */
export function statAt(fd: number, name: string): InodeStatus | null {
  if (libc.statx(fd, cString(name), AT_SYMLINK_NOFOLLOW | AT_EMPTY_PATH, STATX_BASIC_STATS, result) < 0) {
    const code = errno();
    if (code === ENOENT) return null;
    throw new LibcError("statx", code);
  }
  const [major, minor] = [result.readUInt32LE(statx.rdev), result.readUInt32LE(statx.rdev + 4)];
  return {
    device: `${result.readUInt32LE(statx.dev)}:${result.readUInt32LE(statx.dev + 4)}`,
    ino: result.readBigUInt64LE(statx.ino),
    mode: result.readUInt16LE(statx.mode),
    nlink: result.readUInt32LE(statx.nlink),
    uid: result.readUInt32LE(statx.uid),
    gid: result.readUInt32LE(statx.gid),
    rdev: ((minor & 0xff) | (major << 8) | ((minor & ~0xff) << 12)) >>> 0,
    size: int64At(statx.size),
    blocks: int64At(statx.blocks),
    atime: timeAt(statx.atime),
    mtime: timeAt(statx.mtime),
    ctime: timeAt(statx.ctime),
  };
}

/** The next entries of an open directory; none at its end. `type` is the S_IFMT part of the mode, or 0 if unknown. @throws LibcError */
export function nextEntries(fd: number): { name: string; type: number }[] {
  const length = check("getdents64", libc.syscall(SYS.getdents64, fd, result, result.length, 0));
  const entries = [];
  for (let at = 0; at < length; at += result.readUInt16LE(at + linux_dirent64.d_reclen)) {
    const name = result.toString("latin1", at + linux_dirent64.d_name, result.indexOf(0, at + linux_dirent64.d_name));
    entries.push({ name, type: result.readUInt8(at + linux_dirent64.d_type) << TYPE_SHIFT });
  }
  return entries;
}

/** The target of a symbolic link that was opened with O_PATH. @throws LibcError */
export function linkTarget(fd: number): string {
  return result.toString("latin1", 0, check("readlinkat", libc.readlinkat(fd, cString(""), result, result.length)));
}

/** @throws LibcError */
export function mknodAt(fd: number, name: string, mode: number, rdev: number): void {
  check("mknodat", libc.syscall(SYS.mknodat, fd, cString(name), mode, rdev));
}

/** An absent time stays as it is. @throws LibcError */
export function setTimes(path: string, atime: Timespec | undefined, mtime: Timespec | undefined): void {
  const times = BigInt64Array.from([atime?.sec ?? 0, atime?.nsec ?? UTIME_OMIT, mtime?.sec ?? 0, mtime?.nsec ?? UTIME_OMIT], BigInt);
  check("utimensat", libc.utimensat(AT_FDCWD, cString(path), times, 0));
}

/** @throws LibcError */
export function xattrNames(path: string): string[] {
  const length = check("listxattr", libc.listxattr(cString(path), result, result.length));
  return length === 0 ? [] : result.toString("latin1", 0, length - 1).split("\0");
}

/** @throws LibcError */
export function xattrValue(path: string, name: string): Uint8Array {
  return new Uint8Array(result.subarray(0, check("getxattr", libc.getxattr(cString(path), cString(name), result, result.length))));
}

/** A null `value` removes the attribute. @throws LibcError */
export function changeXattr(path: string, name: string, value: Uint8Array | null): void {
  if (value === null) check("removexattr", libc.removexattr(cString(path), cString(name)));
  else check("setxattr", libc.setxattr(cString(path), cString(name), value.length === 0 ? null : value, value.length, 0));
}

/** lseek(2) with SEEK_DATA or SEEK_HOLE. null: there is none. @throws LibcError */
export function seek(fd: number, offset: number, whence: number): number | null {
  const found = libc.lseek(fd, offset, whence);
  return found < 0 && errno() === ENXIO ? null : check("lseek", found);
}

/** syncfs(2). @throws LibcError */
export function syncFilesystem(fd: number): void {
  check("syncfs", libc.syncfs(fd));
}

/** Evicts a file's clean pages from the page cache. Failures are ignored. */
export function evictPages(fd: number): void {
  libc.posix_fadvise(fd, 0, 0, POSIX_FADV_DONTNEED);
}

/** strerror(3). */
export function errorText(code: number): string {
  return String(libc.strerror(code));
}
