/**
 * Keeps the kernel's page cache coherent with the filesystem, on every kernel. Four rules:
 *
 * 1. Descriptors write through the page cache wherever they can, so that the kernel updates its own pages.
 *    ../ops/direct-io.ts has the exceptions.
 * 2. A write that bypasses it gets its reply only after its pages are invalidated. Kernels do not do this reliably:
 *    before 6.6 not at all, later only before the write, when a concurrent reader can load the old page again.
 * 3. The kernel does not learn a file's size while it may have stale pages. It would serve the zeros past the old end of the file as data.
 * 4. From when such a write is buffered until its reply, the writeback of a mapped page skips the written range, where the page has older
 *    bytes. Before 6.6 the kernel does not write dirty pages back first, and later a mapping can dirty them again.
 */
import { addOffset, distance } from "#client/fs/posix/offsets.ts";
import type { Attr, HandleId, Offset } from "#client/fs/posix/vfs.ts";
import { FileType } from "#client/fs/records/inode-record.ts";
import type { MaybePromise } from "#common/async/maybe-promise.ts";

/** Bytes [start, end) of a request's data. */
export interface DataPart {
  readonly start: number;
  readonly end: number;
}

/** The bytes that a write past the page cache replaces. */
export interface Replacement {
  /** The number of replaced bytes, which is 0 for an append. */
  readonly bytes: number;
  /** `hasEffect` is set once the bytes are buffered. The write may then still wait for the node. */
  readonly caller: { readonly hasEffect: boolean };
  /** Invalidates only the replaced bytes. Without it all later pages go too, which spares later writes an invalidation. */
  readonly dropReplaced?: (() => Promise<void>) | undefined;
}

interface FileRange {
  readonly start: Offset;
  readonly end: Offset;
  /** The caller of the write, or null once the write has succeeded. */
  caller: Replacement["caller"] | null;
}

/** Invalidates a file's pages from an offset on. Resolves when done, and never rejects. */
export type DropPages = (ino: number, from: Offset) => Promise<void>;

export class PageCache {
  readonly dropPages: DropPages;
  /** For each inode, the offset from which the kernel has no page, so appends to an unread file need no invalidation. Absent: unknown. */
  readonly #emptyFrom = new Map<number, Offset>();
  /** The offsets of writes in flight that bypass the page cache, by inode. */
  readonly #writing = new Map<number, Offset[]>();
  readonly #invalidating = new Map<number, Promise<void>>();
  /** For each inode, a handle whose open makes the kernel drop all pages. They are gone once a write comes through it. */
  readonly #emptiedBy = new Map<number, HandleId>();
  /** The ranges that other writes have replaced (rule 4), by inode. */
  readonly #replaced = new Map<number, Set<FileRange>>();
  /** For each inode, resolves when the writebacks that could not be buffered at once have ended. */
  readonly #waitingWritebacks = new Map<number, Promise<void>>();

  constructor(dropPages: DropPages) {
    this.dropPages = dropPages;
  }

  /** The kernel may be adding pages to the file, or has closed it. */
  forget(ino: number): void {
    if (this.#emptyFrom.size > 0) this.#emptyFrom.delete(ino);
    if (this.#emptiedBy.size > 0) this.#emptiedBy.delete(ino);
  }

  /** The reply to this open lacks FOPEN_KEEP_CACHE. That spares its first write an invalidation, which takes longer than a small write. */
  openedEmpty(ino: number, handle: HandleId): void {
    this.#emptiedBy.set(ino, handle);
  }

  /** Call it before `bypassed`. */
  writesThrough(ino: number, handle: HandleId): void {
    if (this.#emptiedBy.get(ino) !== handle) return;
    this.#emptiedBy.delete(ino);
    this.#emptyFrom.set(ino, 0);
  }

  /** `done` resolves when the kernel has dropped stale pages of the file. */
  invalidating(ino: number, done: Promise<void>): Promise<void> {
    const before = this.#invalidating.get(ino);
    const all: Promise<void> = Promise.all([before, done]).then(() => {
      if (this.#invalidating.get(ino) === all) this.#invalidating.delete(ino);
    });
    this.#invalidating.set(ino, all);
    return all;
  }

  /** Applies rules 2 and 4 to a write in flight. The kernel holds no page lock for such a write, so the reply can wait. */
  bypassed(ino: number, offset: Offset, written: MaybePromise<number>, replacement: Replacement): MaybePromise<number> {
    if (typeof written !== "number") return this.#bypassedLater(ino, offset, written, replacement);
    const { bytes, dropReplaced } = replacement;
    const dropped = this.#drop(ino, offset, dropReplaced);
    if (dropped === undefined) return written;
    const range = this.#protect(ino, { start: offset, end: addOffset(offset, bytes), caller: null });
    return dropped.then(() => {
      this.#unprotect(ino, range);
      return written;
    });
  }

  async #bypassedLater(
    ino: number,
    offset: Offset,
    writing: Promise<number>,
    { bytes, caller, dropReplaced }: Replacement,
  ): Promise<number> {
    const offsets = this.#writing.get(ino) ?? [];
    offsets.push(offset);
    this.#writing.set(ino, offsets);
    const range = this.#protect(ino, { start: offset, end: addOffset(offset, bytes), caller });
    try {
      const written = await writing;
      range.caller = null;
      return written;
    } finally {
      offsets.splice(offsets.indexOf(offset), 1);
      if (offsets.length === 0) this.#writing.delete(ino);
      // Also after a failure: the bytes may have been buffered before the node refused them.
      await this.#drop(ino, offset, dropReplaced);
      this.#unprotect(ino, range);
    }
  }

  /** The kernel has copied a write into its pages, and the mount has refused it. This drops them, without storing the refused bytes. */
  async dropRefused(ino: number, offset: Offset, bytes: number, invalidate: (end: Offset) => Promise<void>): Promise<void> {
    const range = this.#protect(ino, { start: offset, end: addOffset(offset, bytes), caller: null });
    await invalidate(range.end);
    this.#unprotect(ino, range);
  }

  #protect(ino: number, range: FileRange): FileRange {
    if (range.start < range.end) this.#replaced.set(ino, (this.#replaced.get(ino) ?? new Set<FileRange>()).add(range));
    return range;
  }

  #unprotect(ino: number, range: FileRange): void {
    const ranges = this.#replaced.get(ino);
    ranges?.delete(range);
    if (ranges?.size === 0) this.#replaced.delete(ino);
  }

  noteWaitingWriteback(ino: number, writing: Promise<number>): void {
    const all: Promise<void> = Promise.allSettled([this.#waitingWritebacks.get(ino), writing]).then(() => {
      if (this.#waitingWritebacks.get(ino) === all) this.#waitingWritebacks.delete(ino);
    });
    this.#waitingWritebacks.set(ino, all);
  }

  /** Rule 4 does not reach a writeback that has begun. A change that does not queue behind the file's writes awaits this first. */
  earlierWritebacks(ino: number): Promise<void> | undefined {
    return this.#waitingWritebacks.get(ino);
  }

  /** Rule 4: the parts of a writeback that no other write has replaced. null: all of it. */
  currentParts(ino: number, offset: Offset, length: number): DataPart[] | null {
    const ranges = this.#replaced.get(ino);
    if (ranges === undefined) return null;
    let parts: DataPart[] = [{ start: 0, end: length }];
    for (const range of ranges) {
      // The replacing write may still fail.
      if (range.caller?.hasEffect === false) continue;
      const [from, to] = [distance(offset, range.start, length), distance(offset, range.end, length)];
      parts = parts
        .flatMap(({ start, end }) => [
          { start, end: Math.min(end, from) },
          { start: Math.max(start, to), end },
        ])
        .filter(({ start, end }) => start < end);
    }
    return parts;
  }

  /** Resolves when the kernel has no page from the offset on, or none of those that `dropPart` invalidates; undefined: it has none now. */
  #drop(ino: number, from: Offset, dropPart?: () => Promise<void>): Promise<void> | undefined {
    const emptyFrom = this.#emptyFrom.get(ino);
    if (emptyFrom !== undefined && emptyFrom <= from) return this.#invalidating.get(ino);
    if (dropPart !== undefined) return this.invalidating(ino, dropPart());
    this.#emptyFrom.set(ino, from);
    return this.invalidating(ino, this.dropPages(ino, from));
  }

  /** The kernel may have stale pages of the file. */
  mayBeStale(ino: number): boolean {
    return (this.#invalidating.size > 0 && this.#invalidating.has(ino)) || (this.#writing.size > 0 && this.#writing.has(ino));
  }

  /** Rule 3: await this before replying with these attributes (null: no need). It waits for the kernel, never for a write. */
  beforeSize(attr: Attr): Promise<void> | null {
    return this.mayBeStale(attr.ino) && (attr.mode & FileType.MASK) === FileType.REGULAR ? this.#untilCoherent(attr) : null;
  }

  async #untilCoherent(attr: Attr): Promise<void> {
    for (let size: Offset | null = null; size !== attr.size;) {
      size = attr.size;
      for (const offset of this.#writing.get(attr.ino) ?? []) this.#drop(attr.ino, offset);
      await this.#invalidating.get(attr.ino);
    }
  }
}
