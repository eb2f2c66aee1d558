/** File locks and hole seeking. A lock belongs to the open file description, so every duplicate of the descriptor holds it. */

import { dlopen, FFIType } from "bun:ffi";
import type { SEEK_DATA, SEEK_HOLE } from "./constants.ts";
import { EAGAIN, EINTR, F_UNLCK, F_WRLCK } from "./constants.ts";
import { LibcError } from "./errors.ts";
import { flock } from "./layout.ts";
import { errno } from "./libc.ts";

/** sys/file.h */
const LOCK_SH = 1;
const LOCK_EX = 2;
const LOCK_NB = 4;
/** asm-generic/fcntl.h */
const F_OFD_GETLK = 36;
const F_OFD_SETLK = 37;

const library = dlopen("libc.so.6", {
  flock: { args: ["int", "int"], returns: "int" },
  fcntl: { args: ["int", "int", "ptr"], returns: "int" },
  lseek: { args: ["int", "i64", "int"], returns: FFIType.i64_fast },
});

/**
 * Takes the lock for this open file description, without waiting. True where it already has it.
 * @returns false: another open file description holds it
 * @throws LibcError
 */
export function tryLock(fd: number, mode: "exclusive" | "shared" = "exclusive"): boolean {
  while (library.symbols.flock(fd, (mode === "shared" ? LOCK_SH : LOCK_EX) | LOCK_NB) < 0) {
    const number = errno();
    if (number === EAGAIN) return false;
    if (number !== EINTR) throw new LibcError("flock", number);
  }
  return true;
}

/**
 * Like tryLock, for one byte. Unlike flock(2), it conflicts with POSIX locks on that byte, even with this process's own.
 * @throws LibcError
 */
export function tryLockByte(fd: number, offset: number): boolean {
  if (library.symbols.fcntl(fd, F_OFD_SETLK, writeLockOf(offset)) === 0) return true;
  const number = errno();
  if (number === EAGAIN) return false;
  throw new LibcError("fcntl(F_OFD_SETLK)", number);
}

/** Whether tryLockByte would fail. It takes no lock, so it cannot disturb the file's user. @throws LibcError */
export function isByteLocked(fd: number, offset: number): boolean {
  const lock = writeLockOf(offset);
  if (library.symbols.fcntl(fd, F_OFD_GETLK, lock) < 0) throw new LibcError("fcntl(F_OFD_GETLK)", errno());
  return lock.readInt16LE(flock.l_type) !== F_UNLCK;
}

function writeLockOf(offset: number): Buffer {
  const lock = Buffer.alloc(flock.SIZE);
  lock.writeInt16LE(F_WRLCK, flock.l_type);
  lock.writeBigInt64LE(BigInt(offset), flock.l_start);
  lock.writeBigInt64LE(1n, flock.l_len);
  return lock;
}

/** lseek(2) with SEEK_DATA or SEEK_HOLE. Returns the offset, or -errno (-ENXIO: no data behind `offset`). Moves the file's position. */
export function seek(fd: number, offset: number, whence: typeof SEEK_DATA | typeof SEEK_HOLE): number {
  const found = Number(library.symbols.lseek(fd, offset, whence));
  return found < 0 ? -errno() : found;
}
