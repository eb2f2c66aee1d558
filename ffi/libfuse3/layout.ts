/**
 * Struct layouts of libfuse 3.10 to 3.17 (fuse_lowlevel.h, fuse_common.h, fuse_opt.h) on 64-bit Linux: names as in the headers, offsets in
 * bytes, SIZE the whole struct. layout.test.ts compares them with the installed headers. Requests and replies use the kernel's structs; see
 * kernel.ts.
 */

/** The start of the operation table, whose other members stay NULL. */
export const fuse_lowlevel_ops = { init: 0 } as const;
/** The table's size in 3.10, where `lseek` is its last member. */
export const fuse_lowlevel_ops_size = 352;

/** This struct grew inside its reserved words (capable_ext, want_ext in 3.17): these members and the size stayed. */
export const fuse_conn_info = {
  SIZE: 128,
  proto_major: 0,
  proto_minor: 4,
  max_write: 8,
  max_read: 12,
  max_readahead: 16,
  capable: 20,
  want: 24,
  max_background: 28,
  congestion_threshold: 32,
  time_gran: 36,
} as const;

/** Later versions append mem_size: allocate fuse_buf_room, zeroed. */
export const fuse_buf = { size: 0, flags: 8, mem: 16, fd: 24, pos: 32 } as const;
export const fuse_buf_room = 64;

export const fuse_args = { SIZE: 24, argc: 0, argv: 8, allocated: 16 } as const;

/** sys/uio.h */
export const iovec = { SIZE: 16, iov_base: 0, iov_len: 8 } as const;

/** poll.h */
export const pollfd = { SIZE: 8, fd: 0, events: 4, revents: 6 } as const;

/**
 * The size of the version that fuse_session_new_versioned takes (major, minor, hotfix, padding as uint32_t). Only headers of 3.17 and later
 * have it.
 */
export const libfuse_version_size = 16;

/** fuse_conn_info.want and .capable (fuse_common.h). Not the kernel's INIT flags: bits 19 and 20 differ. */
export const FUSE_CAP_ASYNC_READ = 1 << 0;
export const FUSE_CAP_POSIX_LOCKS = 1 << 1;
export const FUSE_CAP_ATOMIC_O_TRUNC = 1 << 3;
export const FUSE_CAP_EXPORT_SUPPORT = 1 << 4;
export const FUSE_CAP_DONT_MASK = 1 << 6;
export const FUSE_CAP_FLOCK_LOCKS = 1 << 10;
export const FUSE_CAP_IOCTL_DIR = 1 << 11;
export const FUSE_CAP_READDIRPLUS = 1 << 13;
export const FUSE_CAP_READDIRPLUS_AUTO = 1 << 14;
export const FUSE_CAP_ASYNC_DIO = 1 << 15;
export const FUSE_CAP_WRITEBACK_CACHE = 1 << 16;
export const FUSE_CAP_POSIX_ACL = 1 << 19;
export const FUSE_CAP_CACHE_SYMLINKS = 1 << 23;
export const FUSE_CAP_EXPLICIT_INVAL_DATA = 1 << 25;

/** fuse_log.h: enum fuse_log_level, as in syslog(3). */
export const FUSE_LOG_ERR = 3;
