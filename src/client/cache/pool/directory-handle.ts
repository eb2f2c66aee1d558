/**
 * A directory held by descriptor, as for openat(2), so that operations stay in it even if its path is replaced. Node's API takes no
 * directory descriptors, so paths go through /proc/self/fd/N, which resolves to the directory itself (proc_pid_fd(5)).
 */

import { closeSync, constants, fstatSync, openSync, readlinkSync, type Stats } from "node:fs";
import { tryLock } from "#ffi/libc/flock.ts";
import { replace } from "#ffi/libc/libc.ts";
import { CacheDirectoryError } from "./cache-error.ts";

/** The path under which users and other processes find a file, also one that this process reaches through a handle. */
export function publicPath(path: string): string {
  return path.replace(/^\/proc\/self\/fd\/\d+/, (link) => readlinkSync(link));
}

export class DirectoryHandle implements Disposable {
  /** The directory's path, for messages. */
  readonly path: string;
  readonly fd: number;

  private constructor(path: string, fd: number) {
    this.path = path;
    this.fd = fd;
  }

  /** @throws a system error: ENOENT, ENOTDIR (also for a symbolic link), ELOOP, ... */
  static open(path: string, shown = path): DirectoryHandle {
    return new DirectoryHandle(shown, openSync(path, constants.O_RDONLY | constants.O_DIRECTORY | constants.O_NOFOLLOW));
  }

  /**
   * Opens a subdirectory, which must have the same owner and filesystem.
   * @throws CacheDirectoryError if it does not; a system error as for `open`
   */
  child(name: string): DirectoryHandle {
    const child = DirectoryHandle.open(this.at(name), `${this.path}/${name}`);
    const [mine, its] = [this.stat(), child.stat()];
    if (its.uid === mine.uid && its.dev === mine.dev) return child;
    child.close();
    const what = its.uid === mine.uid ? "is on another filesystem" : `belongs to user ${its.uid}`;
    throw new CacheDirectoryError(`${child.path}: ${what}; skipped`);
  }

  /** A path to the directory that does not depend on its name. Valid until close(). */
  get self(): string {
    return `/proc/self/fd/${this.fd}`;
  }

  /** The path of an entry. */
  at(name: string): string {
    return `${this.self}/${name}`;
  }

  stat(): Stats {
    return fstatSync(this.fd);
  }

  /** Whether the directory was deleted. */
  get isGone(): boolean {
    return this.stat().nlink === 0;
  }

  /** Makes this handle, and every path through it, refer to the directory of `other`. */
  redirectTo(other: DirectoryHandle): void {
    replace(other.fd, this.fd);
  }

  /** Until close(), systemd-tmpfiles skips the directory and all below it, because it is locked (tmpfiles.d(5)). */
  protectFromCleaners(): void {
    try {
      tryLock(this.fd, "shared");
    } catch {
      // Some network filesystems cannot lock a directory.
    }
  }

  close(): void {
    closeSync(this.fd);
  }

  [Symbol.dispose](): void {
    this.close();
  }
}
