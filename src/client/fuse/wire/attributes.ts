import { narrowedMode } from "#client/fs/posix/acl.ts";
import type { Access } from "#client/fs/posix/kernel-view.ts";
import type { Attr, Offset } from "#client/fs/posix/vfs.ts";
import { fuse_attr } from "#ffi/libfuse3/kernel.ts";
import { fuse_statx, fuse_sx_time, STATX_BASIC_STATS, STATX_BTIME } from "#ffi/libfuse3/statx.ts";

const TWO_TO_32 = 2 ** 32;
/** st_blksize, the I/O size of cp and cat: an eighth of the largest FUSE request. */
const PREFERRED_IO_BYTES = 128 * 1024;

/** Writes a 64-bit number, negative ones in two's complement, as two words: BigInts would cost an allocation each. */
export function putU64(view: DataView, at: number, value: Offset): void {
  if (typeof value === "bigint") {
    view.setBigInt64(at, value, true);
    return;
  }
  const high = Math.floor(value / TWO_TO_32);
  view.setUint32(at, value - high * TWO_TO_32, true);
  view.setInt32(at + 4, high, true);
}

/**
 * Like putU64, into little-endian 32-bit words. `at` is in bytes, a multiple of 4. Typed arrays are fast long before the JIT compiler
 * inlines DataView methods, which matters for the first replies after mounting.
 */
export function storeU64(words: Uint32Array, at: number, value: Offset): void {
  const index = at >>> 2;
  if (typeof value === "bigint") {
    words[index] = Number(BigInt.asUintN(32, value));
    words[index + 1] = Number(BigInt.asUintN(32, value >> 32n));
    return;
  }
  // Stores wrap modulo 2^32, which gives two's complement for negative values.
  const high = Math.floor(value / TWO_TO_32);
  words[index] = value - high * TWO_TO_32;
  words[index + 1] = high;
}

/** How the mount shows owners, permissions and inode numbers. */
export interface OwnerOverride {
  /** See Vfs. */
  readonly shownIno?: (ino: number) => number;
  /** The kernel checks other users' access, but not against ACLs. A file with an ACL then shows a mode that grants no more. */
  readonly narrowsModes?: boolean;
  /** All files appear to belong to this user and group (mount options uid= and gid=). */
  readonly uid: number | null;
  readonly gid: number | null;
}

/** Writes struct fuse_attr at byte `at`. */
export function putAttr(words: Uint32Array, at: number, attr: Attr, owner: OwnerOverride): void {
  storeU64(words, at + fuse_attr.ino, owner.shownIno?.(attr.ino) ?? attr.ino);
  storeU64(words, at + fuse_attr.size, attr.size);
  storeU64(words, at + fuse_attr.blocks, attr.blocks);
  storeU64(words, at + fuse_attr.atime, attr.atimeSec);
  storeU64(words, at + fuse_attr.mtime, attr.mtimeSec);
  storeU64(words, at + fuse_attr.ctime, attr.ctimeSec);
  words[(at + fuse_attr.atimensec) >>> 2] = attr.atimeNsec;
  words[(at + fuse_attr.mtimensec) >>> 2] = attr.mtimeNsec;
  words[(at + fuse_attr.ctimensec) >>> 2] = attr.ctimeNsec;
  words[(at + fuse_attr.mode) >>> 2] = shownMode(attr, owner);
  words[(at + fuse_attr.nlink) >>> 2] = attr.nlink;
  words[(at + fuse_attr.uid) >>> 2] = owner.uid ?? attr.uid;
  words[(at + fuse_attr.gid) >>> 2] = owner.gid ?? attr.gid;
  words[(at + fuse_attr.rdev) >>> 2] = attr.rdev;
  words[(at + fuse_attr.blksize) >>> 2] = PREFERRED_IO_BYTES;
  words[(at + fuse_attr.flags) >>> 2] = 0;
}

/** The mode and owner that the kernel gets for these attributes. */
export function shownAccess(attr: Attr, owner: OwnerOverride): Access {
  return { mode: shownMode(attr, owner), uid: owner.uid ?? attr.uid, gid: owner.gid ?? attr.gid };
}

function shownMode(attr: Attr, { narrowsModes }: OwnerOverride): number {
  return narrowsModes === true ? narrowedMode(attr.mode, attr.aclSummary ?? 0) : attr.mode;
}

/** Writes struct fuse_statx into zeroed memory at byte `at`. */
export function putStatx(view: DataView, at: number, attr: Attr, owner: OwnerOverride): void {
  const putU32 = (field: number, value: number): void => view.setUint32(at + field, value, true);
  const putTime = (field: number, sec: number, nsec: number): void => {
    putU64(view, at + field + fuse_sx_time.tv_sec, sec);
    putU32(field + fuse_sx_time.tv_nsec, nsec);
  };
  const { birthUs = 0, rdev } = attr;
  putU32(fuse_statx.mask, STATX_BASIC_STATS | (birthUs === 0 ? 0 : STATX_BTIME));
  putU32(fuse_statx.blksize, PREFERRED_IO_BYTES);
  putU32(fuse_statx.nlink, attr.nlink);
  putU32(fuse_statx.uid, owner.uid ?? attr.uid);
  putU32(fuse_statx.gid, owner.gid ?? attr.gid);
  view.setUint16(at + fuse_statx.mode, shownMode(attr, owner), true);
  putU64(view, at + fuse_statx.ino, owner.shownIno?.(attr.ino) ?? attr.ino);
  putU64(view, at + fuse_statx.size, attr.size);
  putU64(view, at + fuse_statx.blocks, attr.blocks);
  putTime(fuse_statx.atime, attr.atimeSec, attr.atimeNsec);
  putTime(fuse_statx.btime, Math.floor(birthUs / 1e6), (birthUs % 1e6) * 1_000);
  putTime(fuse_statx.ctime, attr.ctimeSec, attr.ctimeNsec);
  putTime(fuse_statx.mtime, attr.mtimeSec, attr.mtimeNsec);
  // The encoding of new_encode_dev() in linux/kdev_t.h.
  putU32(fuse_statx.rdev_major, (rdev >>> 8) & 0xfff);
  putU32(fuse_statx.rdev_minor, (rdev & 0xff) | ((rdev >>> 12) & 0xfff00));
}

/** A cache timeout, as the two words of a reply. */
export interface Timeout {
  readonly sec: number;
  readonly nsec: number;
}

/** Throws RangeError for a negative or infinite number of seconds. */
export function timeout(seconds: number): Timeout {
  if (!(seconds >= 0) || seconds > Number.MAX_SAFE_INTEGER) throw new RangeError(`a timeout of ${seconds} s: expected 0 to 2^53`);
  const sec = Math.floor(seconds);
  return { sec, nsec: Math.floor((seconds - sec) * 1e9) };
}
