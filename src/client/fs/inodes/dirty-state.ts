/**
 * The part of an Inode that only this mount has, and that keeps it from being evicted: its open handles, its uncommitted attributes, its
 * reserved ranges and its lock. Only these methods change them. The dirty bytes are in file-content.ts.
 */
import type { Timestamp } from "../posix/clock.ts";
import { maxOffset } from "../posix/offsets.ts";
import type { Offset } from "../posix/vfs.ts";
import { ExtentMap } from "../records/extent-map.ts";
import type { PendingAttributes } from "../records/pending-attributes.ts";

/** Reserved ranges per file. A write into the middle of a range splits it; at this limit the written part stays reserved instead. */
const RANGES_MAX = 4_096;

export class DirtyState {
  #openCount = 0;
  #pending: PendingAttributes | null = null;
  #appendMayContinueAtMs: number | null = null;
  #reserved: ExtentMap<null> | null = null;
  #reservedBytes = 0;
  /** Resolves when the last queued change of the inode's record has finished. */
  #lock: Promise<unknown> | null = null;
  #lockDepth = 0;

  // ---- open handles ----

  /** Handles, and pins that count as one. */
  get openCount(): number {
    return this.#openCount;
  }

  opened(): void {
    this.#openCount++;
  }

  closed(): void {
    this.#openCount--;
  }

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
    const kept = Object.entries(this.#pending).filter(([key, value]) => change[key as keyof PendingAttributes] !== value);
    this.#pending = { ...before, ...Object.fromEntries(kept) };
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

  /** After a truncate, a discard or a replay, which supersede all earlier changes. */
  resetPending(pending: PendingAttributes | null): void {
    this.#pending = pending;
  }

  /** The buffered appends have moved, and now end here. No commit includes the size, so the object stays. */
  appendsMoved(end: Offset): void {
    if (this.#pending?.size !== undefined) this.#pending.size = end;
  }

  /** performance.now() of the last append, if it may have been only the first part of a write(2). */
  get appendMayContinueAtMs(): number | null {
    return this.#appendMayContinueAtMs;
  }

  beginAppend(mayContinue: boolean): void {
    this.#appendMayContinueAtMs = mayContinue ? performance.now() : null;
  }

  // ---- fallocate: ../space/reservations.ts pays for the ranges ----

  /** Unwritten bytes that fallocate(2) has reserved. */
  get reservedBytes(): number {
    return this.#reservedBytes;
  }

  get reservedRanges(): [start: number, end: number][] {
    return (this.#reserved?.extents ?? []).map(({ start, end }) => [start, end]);
  }

  /** The reserved bytes in [start, end). */
  reservedIn(start: number, end: number): number {
    let bytes = 0;
    const ranges = this.#reserved;
    if (ranges === null) return 0;
    for (let i = ranges.indexAfter(start); i < ranges.extents.length; i++) {
      const range = ranges.extents[i];
      if (range === undefined || range.start >= end) break;
      bytes += Math.min(end, range.end) - Math.max(start, range.start);
    }
    return bytes;
  }

  reserve(start: number, end: number): void {
    this.#reserved ??= new ExtentMap();
    // Using the position as the offset merges adjacent ranges.
    this.#reserved.set(start, end, null, start);
    this.#reservedBytes = this.#reserved.coveredBytes;
  }

  unreserve(start: Offset, end: Offset): void {
    const ranges = this.#reserved;
    if (ranges === null || typeof start !== "number") return;
    const last = typeof end === "number" ? end : Number.MAX_SAFE_INTEGER;
    const at = ranges.at(start);
    if (ranges.extents.length >= RANGES_MAX && at !== undefined && at.start < start && at.end > last) return;
    ranges.clear(start, last);
    this.#reservedBytes = ranges.coveredBytes;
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
