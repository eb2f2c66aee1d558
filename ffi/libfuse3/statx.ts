/** FUSE_STATX (protocol 7.39, Linux 6.6), from linux/fuse.h and linux/stat.h. Debian 12's headers lack it. Offsets are in bytes. */

/** The request's first 16 bytes are those of fuse_getattr_in. */
export const FUSE_STATX = 52;

export const fuse_statx_out = { SIZE: 288, attr_valid: 0, attr_valid_nsec: 8, stat: 32 } as const;
export const fuse_sx_time = { tv_sec: 0, tv_nsec: 8 } as const;
export const fuse_statx = {
  mask: 0,
  blksize: 4,
  nlink: 16,
  uid: 20,
  gid: 24,
  mode: 28,
  ino: 32,
  size: 40,
  blocks: 48,
  atime: 64,
  btime: 80,
  ctime: 96,
  mtime: 112,
  rdev_major: 128,
  rdev_minor: 132,
} as const;

export const STATX_BASIC_STATS = 0x7ff;
export const STATX_BTIME = 0x800;
