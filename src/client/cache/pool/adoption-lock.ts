/**
 * An adopter holds a flock(2) on the pool's directory until it keeps or returns the pool. A staging daemon that finds this lock held only
 * lends its pool, and learns from the lock's release that the adopter has decided or died.
 */
import { closeSync, constants, openSync } from "node:fs";
import { tryLock } from "#ffi/libc/flock.ts";
import { PoolError } from "./cache-error.ts";

/** The descriptor that holds the lock; null: another process has it. @throws PoolError not_found */
export function takeAdoptionLock(poolPath: string): number | null {
  let fd: number;
  try {
    fd = openSync(poolPath, constants.O_RDONLY | constants.O_DIRECTORY | constants.O_NOFOLLOW);
  } catch (error) {
    throw new PoolError("not_found", `cache pool ${poolPath}: ${(error as Error).message}`, { cause: error });
  }
  if (tryLock(fd)) return fd;
  closeSync(fd);
  return null;
}

/** Whether an adopter holds the pool's adoption lock. False if the pool is gone. */
export function isBeingAdopted(poolPath: string): boolean {
  try {
    const fd = takeAdoptionLock(poolPath);
    if (fd !== null) closeSync(fd);
    return fd === null;
  } catch (error) {
    if (error instanceof PoolError) return false;
    throw error;
  }
}
