/**
 * The part of an Inode that only this mount has, and that keeps it from being evicted: its uncommitted attributes, its reserved ranges
 * and its lock. The dirty bytes are in file-content.ts, and the open handles in openers.ts.
 */
import type { Timestamp } from "../posix/clock.ts";
import { maxOffset } from "../posix/offsets.ts";
import type { Offset } from "../posix/vfs.ts";
import type { PendingAttributes } from "../records/pending-attributes.ts";
import type { ReservedRanges } from "./reserved-ranges.ts";

export class DirtyState {
  /** The ranges that fallocate(2) has reserved. ../space/reservations.ts pays for them, and changes them. */
  reserved: ReservedRanges | null = null;
  #pending: PendingAttributes | null = null;
  /** Resolves when the last queued change of the inode's record has finished. */
  #lock: Promise<unknown> | null = null;
  #lockDepth = 0;

  // ---- pending attributes ----

  /** Each change replaces the object, so that a commit can tell whether it has included all of them. */
  get pending(): Readonly<PendingAttributes> | null {
    return this.#pending;
  }

  /** A write that ends at `end` was buffered. `mode`: the new one, if the write clears set-id bits. */
  wrote(end: Offset, time: Timestamp, mode: number | null): void {
    this.#pending = { ...this.#pending, size: maxOffset(this.#pending?.size ?? 0, end), mtime: time, ctime: time };
    if (mode !== null) this.#pending.mode = mode;
  }

  addPending(change: PendingAttributes): void {
    this.#pending = { ...this.#pending, ...change };
  }

  /** Undoes addPending(change). Writes that have arrived since keep their size and times. */
  undoPending(change: PendingAttributes, before: PendingAttributes | null): void {
    if (this.#pending === null) return;
    const remaining = Object.entries(this.#pending).filter(([key, value]) => change[key as keyof PendingAttributes] !== value);
    this.#pending = { ...before, ...Object.fromEntries(remaining) };
  }

  /** A delta has committed `committed`, an earlier value of `pending`. */
  pendingCommitted(committed: PendingAttributes | null): void {
    if (this.#pending === committed) this.#pending = null;
    if (this.#pending === null || committed === null) return;
    // Committing these again with the writes that have arrived since could undo another mount's change.
    const rest = { ...this.#pending };
    for (const key of ["mode", "uid", "gid", "atime"] as const) if (rest[key] === committed[key]) delete rest[key];
    this.#pending = rest;
  }

  /** Replaces the pending attributes after a truncate, a discard or a replay, which supersede all earlier changes. */
  resetPending(pending: PendingAttributes | null): void {
    this.#pending = pending;
  }

  /** The buffered appends have moved, and now end here. No commit includes the size, so the object stays. */
  appendsMoved(end: Offset): void {
    if (this.#pending?.size !== undefined) this.#pending.size = end;
  }

  /** Unwritten bytes that fallocate(2) has reserved. */
  get reservedBytes(): number {
    return this.reserved?.bytes ?? 0;
  }

  // ---- lock ----

  get isLocked(): boolean {
    return this.#lockDepth > 0;
  }

  /** Serializes changes of this inode's record, in order of arrival. */
  async locked<T>(action: () => Promise<T>): Promise<T> {
    this.#lockDepth++;
    const before = this.#lock;
    const { promise, resolve } = Promise.withResolvers<void>();
    this.#lock = promise;
    try {
      if (before !== null) await before;
      return await action();
    } finally {
      resolve();
      if (--this.#lockDepth === 0) this.#lock = null;
    }
  }
}
