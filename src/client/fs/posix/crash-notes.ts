/**
 * State that a mount process records as it runs, so that the next process can resume after a crash at any point. Each note is a write to
 * shared memory, and never blocks or fails.
 */
import type { RangeLock } from "#common/protocol/model/lock-ranges.ts";
import type { HandleId } from "./vfs.ts";

/** The state of an open file or directory, apart from its inode. */
export interface NotedHandle {
  readonly id: HandleId;
  /** The inode number, or 0 for the mount's own root. */
  readonly ino: number;
  readonly kind: "file" | "folder" | "root";
  readonly isWritable: boolean;
  readonly isDirect: boolean;
}

export type NotedLock = RangeLock & { readonly isFlock: boolean; readonly handle: HandleId; readonly pid: number };

/** One entry for each lock and each delegation. */
export interface LockNotes {
  /** `lock` null: the file is delegated. Returns the entry's number. */
  add(ns: string, number: number, lock: NotedLock | null): number;
  remove(entry: number): void;
  /** Replaces the entries of the previous process with those that `fill` adds. */
  rewrite(fill: () => void): void;
}

/** This mount's locks on one file. */
export interface NotedLocks {
  readonly ns: string;
  readonly number: number;
  /** See FileLocks. */
  readonly isDelegated: boolean;
  readonly locks: readonly NotedLock[];
}

export interface CrashNotes {
  opened(handle: NotedHandle): void;
  closed(id: HandleId): void;
  /** See Inode.isWriteLost. */
  writeLost(ino: number, isLost: boolean): void;
  /** See Inode.committedSeq. Noted for open files only; 0 deletes the note. */
  committed(ino: number, seq: number): void;
  readonly lockNotes: LockNotes;
  /** See LockHandle. */
  fenced(id: HandleId): void;
}
