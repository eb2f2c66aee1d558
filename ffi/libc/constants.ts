/** Values from the Linux headers that the wrappers take (the same on x86_64 and aarch64). */

/** errno values that callers of these wrappers tell apart (asm-generic/errno.h). */
export const ENOENT = 2;
export const EINTR = 4;
export const ENXIO = 6;
export const EAGAIN = 11;
export const ENODEV = 19;
export const ECONNABORTED = 103;
export const ETIMEDOUT = 110;
export const EINPROGRESS = 115;

/** poll.h */
export const POLLIN = 0x001;

/** fcntl.h */
export const F_SETFD = 2;
export const FD_CLOEXEC = 1;
export const F_GETFL = 3;
export const F_SETFL = 4;
export const F_WRLCK = 1;
export const F_UNLCK = 2;
export const F_SETSIG = 10;
export const F_SETLEASE = 1024;
export const F_DUPFD_CLOEXEC = 1030;
export const O_NONBLOCK = 0o4000;
export const O_CLOEXEC = 0o2000000;

/** sys/socket.h */
export const AF_UNIX = 1;
export const SOCK_SEQPACKET = 5;
export const SOCK_CLOEXEC = O_CLOEXEC;
export const SOCK_NONBLOCK = O_NONBLOCK;

/** asm-generic/signal.h: ignored by default. */
export const SIGURG = 23;

/** sys/mman.h */
export const PROT_READ = 0x1;
export const PROT_WRITE = 0x2;
export const MAP_PRIVATE = 0x02;
export const MAP_ANONYMOUS = 0x20;
export const MFD_CLOEXEC = 0x1;
export const MADV_DONTNEED = 4;
export const MADV_HUGEPAGE = 14;

/** linux/falloc.h */
export const FALLOC_KEEP_SIZE = 0x01;
/** linux/falloc.h: FALLOC_FL_KEEP_SIZE | FALLOC_FL_PUNCH_HOLE */
export const FALLOC_PUNCH_HOLE = 0x03;

/** linux/fs.h: fail with EAGAIN instead of blocking. */
export const RWF_NOWAIT = 0x8;

/** sys/mount.h */
export const MNT_FORCE = 1;
export const MNT_DETACH = 2;
export const MS_RDONLY = 0x1;
export const MS_NOSUID = 0x2;
export const MS_NODEV = 0x4;
export const MS_NOEXEC = 0x8;
export const MS_REMOUNT = 0x20;
export const MS_NOATIME = 0x400;
export const MS_NODIRATIME = 0x800;
export const MS_BIND = 0x1000;
export const MS_RELATIME = 0x20_0000;

/** sigprocmask(2) */
export const SIG_BLOCK = 0;
export const SIG_UNBLOCK = 1;

/** lseek(2): from the end, and to the next byte at or behind an offset that is data, or that is a hole. */
export const SEEK_END = 2;
export const SEEK_DATA = 3;
export const SEEK_HOLE = 4;
