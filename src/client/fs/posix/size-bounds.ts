/** Bounds on the kernel's size of a file (i_size), once that may differ from the file's. ../../fuse/size/kernel-sizes.ts has the rules. */
import { requestNowMs } from "#common/process/request-clock.ts";
import { maxOffset, minOffset } from "./offsets.ts";
import type { Offset } from "./vfs.ts";

/** Bytes [start, end) of a file. */
export interface ByteSpan {
  readonly start: Offset;
  readonly end: Offset;
}

/** A write that has its reply. The kernel raises its size to `end` once the writer runs again. */
interface RepliedWrite {
  readonly end: Offset;
  /** The writing thread. */
  readonly pid: number;
  readonly atMs: number;
  /** Whether `end` lay beyond the file's end at the reply, as it does for an append that has landed elsewhere. */
  readonly isOvershoot: boolean;
  /** Whether a running open with O_TRUNC can reset the size before anyone has seen it. */
  mayBeReset: boolean;
}

export class SizeBounds {
  /** The kernel lacks no other mount's change of the size. It learns of this mount's own writes by itself. */
  isSettled = true;
  /** Counts the replies that have forced a size. */
  forcedReplies = 0;
  #lastWrite: RepliedWrite | null = null;
  #atLeast: Offset;
  #atMost: Offset;
  #atLeastForWriters: Offset;
  /** The end of the bytes that READs have put into the page cache. */
  #cachedTo: Offset = 0;
  /** The size in a notification that is on its way. It can arrive after any later reply. */
  #raisingTo: Offset = 0;
  /** A size that the kernel sets as soon as the calling thread runs again, and the upper bound that holds from then on. */
  #forced: { readonly size: Offset; readonly excludesWriters: boolean; atMost: Offset } | null = null;

  /** `size`: the file's size, which the kernel has too unless a write is still in progress. */
  constructor(size: Offset, mayBeWriting: boolean) {
    this.#atLeast = mayBeWriting ? 0 : size;
    this.#atMost = this.#atLeastForWriters = size;
  }

  get atLeast(): Offset {
    return this.#atLeast;
  }

  get atMost(): Offset {
    return this.#atMost;
  }

  /** The least size that a writer can find. It includes earlier writes, which update the size before they release the inode's lock. */
  get atLeastForWriters(): Offset {
    return this.#atLeastForWriters;
  }

  /** The last write, or null if it is known to have returned. */
  get lastWrite(): Readonly<RepliedWrite> | null {
    return this.#lastWrite;
  }

  /** Records that the last write has returned, so the kernel's size no longer changes on its account. */
  noteWriteReturned(): void {
    this.#lastWrite = null;
  }

  /** Whether the kernel may apply the last forced size and a concurrent write in either order. */
  get isForcedUnordered(): boolean {
    return this.#forced?.excludesWriters === false;
  }

  /** Whether this size of the kernel shows that it has yet to apply the last forced size. */
  precedesForced(size: Offset): boolean {
    return this.#forced !== null && size > this.#forced.atMost;
  }

  /** The upper bound once the kernel has applied the last forced size. */
  get atMostAfterForced(): Offset {
    return this.#forced?.atMost ?? this.#atMost;
  }

  /** The cached bytes that may lie beyond the kernel's size, where it can zero them. null: there are none. */
  get cachedBeyondEnd(): ByteSpan | null {
    return this.#atLeastForWriters < this.#cachedTo ? { start: this.#atLeastForWriters, end: this.#cachedTo } : null;
  }

  /** Widens the bounds by a size that the kernel may or may not take. */
  include(size: Offset): void {
    this.#atLeast = minOffset(this.#atLeast, size);
    this.#atLeastForWriters = minOffset(this.#atLeastForWriters, size);
    this.allowGrowthTo(size);
  }

  allowGrowthTo(size: Offset): void {
    this.#atMost = maxOffset(this.#atMost, size);
    if (this.#forced !== null) this.#forced.atMost = maxOffset(this.#forced.atMost, size);
  }

  noteCachedTo(end: Offset): void {
    this.#cachedTo = maxOffset(this.#cachedTo, end);
  }

  /** Records that the pages of `cachedBeyondEnd` are being dropped. */
  noteDropped(): void {
    this.#cachedTo = 0;
  }

  /** Records the reply to this thread's write, which ends at `end`. */
  noteWriteReply(pid: number, end: Offset, isOvershoot = false): void {
    this.#lastWrite = { end, pid, atMs: requestNowMs(), isOvershoot, mayBeReset: this.isForcedUnordered };
    this.allowGrowthTo(end);
    this.#atLeastForWriters = maxOffset(this.#atLeastForWriters, end);
  }

  /** Records that the last write may only now raise the kernel's size, which is below its end. It may also have returned long ago. */
  noteWriteUnblocked(): void {
    if (this.#lastWrite !== null) this.#lastWrite = { ...this.#lastWrite, atMs: requestNowMs(), isOvershoot: true, mayBeReset: true };
  }

  /** Records that a notification is about to raise the size. noteRaised() ends it. */
  noteRaising(size: Offset): void {
    this.allowGrowthTo(size);
    this.#raisingTo = size;
  }

  /** Records that the kernel has at least this size now. `excludesWriters`: no writer can still act on an earlier size. */
  noteRaised(size: Offset, excludesWriters: boolean): void {
    this.#raisingTo = 0;
    this.#atLeast = maxOffset(this.#atLeast, minOffset(size, this.#forced?.size ?? size));
    if (excludesWriters) this.#atLeastForWriters = maxOffset(this.#atLeastForWriters, this.#atLeast);
  }

  /** Records that the kernel has at most this size now. */
  noteLowered(size: Offset): void {
    this.#atMost = minOffset(this.#atMost, size);
    if (this.#forced !== null) this.#forced.atMost = minOffset(this.#forced.atMost, size);
  }

  /** Records a reply whose size the kernel always takes, such as that to a SETATTR. */
  noteForcedReply(size: Offset, excludesWriters = true): void {
    this.include(size);
    this.forcedReplies++;
    this.#forced = { size, excludesWriters, atMost: maxOffset(size, this.#raisingTo) };
    if (excludesWriters) this.noteWriteReturned();
    if (this.#lastWrite === null) return;
    // The writer may run after the kernel has set the forced size.
    this.#lastWrite.mayBeReset = true;
    this.allowGrowthTo(this.#lastWrite.end);
  }

  /** Records that the kernel has applied the last forced size. */
  confirmForced(): void {
    if (this.#forced === null) return;
    const { size, atMost } = this.#forced;
    this.#forced = null;
    this.#atMost = atMost;
    if (this.isSettled && atMost === size) this.#atLeastForWriters = size;
  }
}
