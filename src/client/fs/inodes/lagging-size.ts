/**
 * Finds cached pages in which the kernel zeroes bytes that another mount wrote at the end of a file.
 *
 * A recall marks the kernel's attributes stale, but its i_size stays until the next GETATTR, which neither a read below i_size nor a write sends.
 * A READ then fills the last page with bytes beyond i_size. A cached write or fallocate further on takes them for a hole and zeroes them in the
 * page (Linux 7.3, and kernels with a backport of "fuse: zero the partial EOF page when extending a file").
 *
 * The kernel ignores the size in a reply that races with a write or an invalidation, so only writes raise the lower bound kept here.
 */
import { addOffset } from "../posix/offsets.ts";
import type { Offset, ReadResult } from "../posix/vfs.ts";

const SMALLEST_PAGE_BYTES = 4096;

/** Bytes that the kernel may have zeroed. */
export interface ZeroedRange {
  readonly start: Offset;
  readonly end: Offset;
  /**
   * The reply can wait for their invalidation. A write keeps an uncached page locked until the reply, so this is false where the range may hold
   * one. Such a page has nothing to repair.
   */
  readonly isCached: boolean;
}

/** `epoch`, in its methods: KernelCache.pageEpoch of the file at that moment. */
export class LaggingSize {
  /** The kernel's i_size is at least this. */
  #atLeast: Offset;
  /** The READ reply that reaches furthest. The kernel caches no page beyond i_size, so only this reply can include the EOF page. */
  #furthest: { start: Offset; end: Offset; epoch: number | null } | null = null;

  /** The kernel's i_size is at least this once `raising` has resolved. */
  #raisedTo: Offset = 0;
  #raising: Promise<unknown> | undefined;

  constructor(atLeast: Offset) {
    this.#atLeast = atLeast;
  }

  /** The kernel may have been told of this size. */
  mayBe(size: Offset): void {
    if (size < this.#atLeast) this.#atLeast = size;
    if (size < this.#raisedTo) this.#raisedTo = size;
  }

  get raising(): Promise<unknown> | undefined {
    return this.#raising;
  }

  /** Calls `raise` unless the kernel is known to have this size. A read would otherwise end at the old one. */
  raiseTo(size: Offset, raise: () => Promise<void> | undefined): Promise<unknown> | undefined {
    if (size <= this.#atLeast || size <= this.#raisedTo) return this.#raising;
    this.#raisedTo = size;
    const raising: Promise<unknown> = Promise.all([this.#raising, raise()]).then(() => {
      if (this.#raising === raising) this.#raising = undefined;
    });
    this.#raising = raising;
    return raising;
  }

  read(start: Offset, { pieces }: ReadResult, epoch: number | null): void {
    const bytes = pieces.reduce((sum, piece) => sum + piece.length, 0);
    const end = addOffset(start, bytes);
    if (bytes > 0 && end >= (this.#furthest?.end ?? 0)) this.#furthest = { start, end, epoch };
  }

  /** All pages that were read so far are being invalidated. */
  invalidated(): void {
    this.#furthest = null;
  }

  /** The kernel treats everything between its i_size and `holeEnd` as a hole, then raises i_size to `newSize`. The caller invalidates the result. */
  extend(holeEnd: Offset, newSize: Offset, epoch: number | null): ZeroedRange | null {
    const start = this.#atLeast;
    if (newSize > start) this.#atLeast = newSize;
    const read = this.#furthest;
    if (read === null) return null;
    const end = holeEnd < read.end ? holeEnd : read.end;
    if (start >= end) return null;
    const isCached = epoch !== null && epoch === read.epoch && holeEnd >= read.start;
    const nextPage = Math.ceil(Number(end) / SMALLEST_PAGE_BYTES) * SMALLEST_PAGE_BYTES;
    if (nextPage > read.start) read.start = nextPage;
    return { start, end, isCached };
  }
}
