/** Linux errno values (asm-generic/errno-base.h, errno.h) and the one error class that carries them to a reply. */

export const Errno = {
  EPERM: 1,
  ENOENT: 2,
  EINTR: 4,
  EIO: 5,
  ENXIO: 6,
  E2BIG: 7,
  EBADF: 9,
  EAGAIN: 11,
  ENOMEM: 12,
  EACCES: 13,
  EBUSY: 16,
  EEXIST: 17,
  EXDEV: 18,
  ENODEV: 19,
  ENOTDIR: 20,
  EISDIR: 21,
  EINVAL: 22,
  ENOTTY: 25,
  EFBIG: 27,
  ENOSPC: 28,
  EROFS: 30,
  EMLINK: 31,
  ERANGE: 34,
  EDEADLK: 35,
  ENAMETOOLONG: 36,
  ENOLCK: 37,
  ENOSYS: 38,
  ENOTEMPTY: 39,
  ELOOP: 40,
  ENODATA: 61,
  EOPNOTSUPP: 95,
  ESTALE: 116,
  ETIMEDOUT: 110,
  EDQUOT: 122,
  EKEYEXPIRED: 127,
  EKEYREVOKED: 128,
} as const;
export type ErrnoName = keyof typeof Errno;

/** A failure that an application sees as an errno. Only unexpected failures have a cause, which is logged. */
export class FsError extends Error {
  override readonly name = "FsError";
  readonly errno: number;
  readonly code: ErrnoName;

  constructor(code: ErrnoName, message: string = code, options?: { cause?: unknown }) {
    // A bare errno is a routine reply, such as ENODATA for each new file's capabilities. Skip its stack trace, which takes 13 us.
    const { stackTraceLimit } = Error;
    if (message === code) Error.stackTraceLimit = 0;
    super(message, options);
    Error.stackTraceLimit = stackTraceLimit;
    this.code = code;
    this.errno = Errno[code];
  }
}

export function isStale(error: unknown): boolean {
  return error instanceof FsError && error.code === "ESTALE";
}

/** Whether a quota or a disk is full. */
export function isOutOfSpace(error: unknown): error is FsError {
  return error instanceof FsError && (error.code === "EDQUOT" || error.code === "ENOSPC");
}
