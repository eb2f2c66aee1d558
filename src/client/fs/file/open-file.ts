/** One open(2) of a regular file, and the two reasons for which it is fenced. */
import type { Inode } from "../inodes/inode.ts";
import { type LockHandle, lockLostError } from "../locks/file-locks.ts";
import type { AccessPattern } from "../read/access-pattern.ts";
import { writesLostError } from "../write/flush.ts";

export interface OpenFile extends LockHandle {
  readonly inode: Inode;
  /** Whether the file was opened with O_DIRECT, which bypasses the client's caches. */
  readonly isDirect: boolean;
  readonly isWritable: boolean;
  /** Whether the file was opened with O_RDWR, so that a shared mapping of it can dirty pages. */
  readonly isMappable: boolean;
  readonly pattern: AccessPattern;
  /** The file lost writes while this was open, and has been reopened since: see Inode.isWriteLost. */
  isWriteLost: boolean;
}

/** @throws FsError EIO: earlier writes were lost, and new ones must not hide that */
export function requireNoLostWrites(inode: Inode, isLostToHandle = false): void {
  if (inode.isWriteLost || isLostToHandle) throw writesLostError(inode);
}

/** @throws FsError EIO */
export function requireNoLostLocks({ lockState, inode }: OpenFile): void {
  if (lockState === "lost") throw lockLostError(inode.ino);
}
