/** Acquires a pool's lock, or passes it between live processes. */
import { closeSync, constants, openSync, rmSync } from "node:fs";
import { join } from "node:path";
import { withSocketPath } from "#common/process/socket-path.ts";
import { LibcError } from "#ffi/libc/errors.ts";
import { DescriptorSocket, sendDescriptor } from "#ffi/libc/fd-passing.ts";
import { tryLock } from "#ffi/libc/flock.ts";
import { isStill } from "./cache-directory.ts";
import { PoolError } from "./cache-error.ts";
import { lockPath } from "./pool-record.ts";

/** A daemon stops its current work before it sends its lock. */
const HAND_OVER_TIMEOUT_MS = 30_000;
/** Polling interval for the lock's arrival. */
const HAND_OVER_POLL_MS = 2;
/** The daemon sends the lock before its response. This extra wait covers a daemon that died in between. */
const HAND_OVER_REST_MS = 200;
const SOCKET_NAME_PATTERN = /^adopt-\d{1,10}\.sock$/;

/**
 * Locks a pool and returns the descriptor, or null if it is held.
 * @throws PoolError not_found if the pool or its lock file is missing
 */
export function lockIfFree(poolPath: string): number | null {
  const path = lockPath(poolPath);
  let fd: number;
  try {
    fd = openSync(path, constants.O_RDWR | constants.O_NOFOLLOW);
  } catch (error) {
    throw new PoolError("not_found", `cache pool ${poolPath}: ${(error as Error).message}`, { cause: error });
  }
  const locked = tryLock(fd);
  // A lock on a file that was unlinked meanwhile protects nothing.
  if (isStill(fd, path)) {
    if (locked) return fd;
    closeSync(fd);
    return null;
  }
  closeSync(fd);
  throw new PoolError("not_found", `cache pool ${poolPath}: was deleted`);
}

/** Whether a live process has the pool. @throws PoolError not_found */
export function isHeld(poolPath: string): boolean {
  const fd = lockIfFree(poolPath);
  if (fd !== null) closeSync(fd);
  return fd === null;
}

/** Sends the lock to this socket in the pool's directory. @throws PoolError failed if no process listens there */
export function sendLock(poolPath: string, socketName: string, lockFd: number): void {
  if (!SOCKET_NAME_PATTERN.test(socketName)) throw new PoolError("failed", `invalid socket name for a pool handover: ${socketName}`);
  try {
    withSocketPath(join(poolPath, socketName), (path) => sendDescriptor(path, lockFd));
  } catch (error) {
    throw new PoolError("failed", `cannot hand over the cache pool through socket ${socketName}: ${(error as Error).message}`, {
      cause: error,
    });
  }
}

/**
 * Requests a pool's lock from its holder and receives it. If the holder dies meanwhile, takes the freed lock.
 * @param ask makes the holder call sendLock with this name
 * @param takeFreed takes the lock of a dead holder, or returns null if it is held
 * @throws PoolError failed, with the holder's response, if it did not send the lock; not_found
 */
export async function receiveLock(
  poolPath: string,
  ask: (socketName: string) => Promise<unknown>,
  takeFreed: () => number | null,
): Promise<number> {
  const socketName = `adopt-${process.pid}.sock`;
  const socketPath = join(poolPath, socketName);
  // Left by a dead process with the same pid.
  rmSync(socketPath, { force: true });
  let socket: DescriptorSocket;
  try {
    socket = withSocketPath(socketPath, (path) => new DescriptorSocket(path));
  } catch (error) {
    if (!(error instanceof LibcError)) throw error;
    throw new PoolError("failed", `${socketPath}: ${error.message}`, { cause: error });
  }
  try {
    let deadline = performance.now() + HAND_OVER_TIMEOUT_MS;
    let refusal: unknown = null;
    const onResponse = (error: unknown): void => {
      refusal = error;
      deadline = Math.min(deadline, performance.now() + HAND_OVER_REST_MS);
    };
    ask(socketName).then(() => onResponse(null), onResponse);
    for (;;) {
      const late = performance.now() > deadline;
      const fd = socket.receive();
      if (fd !== null) return checkReceived(fd, poolPath);
      if (late) break;
      await Bun.sleep(HAND_OVER_POLL_MS);
    }
    const freed = takeFreed();
    if (freed !== null) return freed;
    const why = refusal === null ? "" : `: ${(refusal as Error).message}`;
    throw new PoolError("failed", `the staging daemon did not hand over its cache pool${why}`, { cause: refusal });
  } finally {
    socket.close();
    rmSync(socketPath, { force: true });
  }
}

/** Checks that the received descriptor is the pool's lock file, and holds the lock. */
export function checkReceived(fd: number, poolPath: string): number {
  if (isStill(fd, lockPath(poolPath)) && tryLock(fd)) return fd;
  closeSync(fd);
  throw new PoolError("failed", `cache pool ${poolPath}: the descriptor received from another process is not the pool's lock`);
}
