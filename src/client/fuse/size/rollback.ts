/**
 * After a failed extending write with O_DIRECT, AIO or io_uring, the kernel truncates the file to the size that it knows. That size may
 * predate other mounts' changes. The request is the same as that of ftruncate(2), so only its sender can tell the two apart.
 */
import { type HandleId, UNSEEN_PID } from "#client/fs/posix/vfs.ts";
import { syscallOf } from "#common/process/system/current-syscall.ts";

export class Rollbacks {
  /** Handles through which a write past the page cache has failed since their last truncate, with its thread. */
  readonly #failedHandles = new Map<HandleId, number>();
  /** Files whose writeback has failed since their last truncate. The kernel then fails the next such write without a request. */
  readonly #failedFiles = new Set<number>();

  noteFailedWrite(pid: number, handle: HandleId): void {
    this.#failedHandles.set(handle, pid);
  }

  /** Records a GETATTR of this thread, which shows that its failed write has returned. */
  noteRequestOf(pid: number): void {
    if (this.#failedHandles.size === 0 || pid === UNSEEN_PID) return;
    for (const [handle, writer] of this.#failedHandles) if (writer === pid) this.#failedHandles.delete(handle);
  }

  noteFailedWriteback(ino: number): void {
    this.#failedFiles.add(ino);
  }

  forget(ino: number, handle: HandleId): void {
    this.#failedHandles.delete(handle);
    this.#failedFiles.delete(ino);
  }

  /** Returns SetAttr.isRollback for a truncate through a handle. If its sender cannot be traced, the first truncate after a failure counts. */
  checkFor(pid: number, ino: number, handle: HandleId): () => Promise<boolean> {
    const followsFailure = this.#failedHandles.has(handle) || this.#failedFiles.has(ino);
    this.forget(ino, handle);
    return async () => {
      const syscall = await syscallOf(pid);
      return syscall === "unknown" ? followsFailure : syscall !== "ftruncate";
    };
  }
}
