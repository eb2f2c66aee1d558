/**
 * The kernel copies a write into its pages and unlocks them before the mount applies it. If they are dropped in between, another thread's
 * READ brings the old bytes back, and they would outlast the write. This finds such pages, so that the write's reply can wait for their
 * invalidation. The kernel runs one cached write of a file at a time, so only reads since the previous one matter.
 */
import { addOffset, maxOffset } from "#client/fs/posix/offsets.ts";
import type { Offset } from "#client/fs/posix/vfs.ts";

/** Recently invalidated files that are remembered. A write's request follows its copy within milliseconds. */
const FILES_MAX = 4_096;

interface Span {
  readonly start: Offset;
  readonly end: Offset;
}

export class RefilledPages {
  /** The span of each inode's reads since pages may have been dropped; null: there was none. */
  readonly #recent = new Map<number, Span | null>();
  /** The span of the reads of each file with a waiting write; null: there was none. */
  readonly #writing = new Map<number, Span | null>();

  mayDrop(ino: number): void {
    if (this.#recent.size >= FILES_MAX) this.#recent.clear();
    if (!this.#recent.has(ino)) this.#recent.set(ino, null);
  }

  /** The kernel can also drop the pages by itself meanwhile. */
  writeWaits(ino: number): void {
    this.#writing.set(ino, this.#recent.get(ino) ?? null);
  }

  read(ino: number, start: Offset, bytes: number): void {
    const spans = this.#writing.has(ino) ? this.#writing : this.#recent;
    const span = spans.get(ino);
    if (span === undefined) return;
    const end = BigInt(start) + BigInt(bytes);
    spans.set(ino, span === null ? { start, end } : { start: span.start < start ? span.start : start, end: maxOffset(span.end, end) });
  }

  /** Call it when a cached write has ended. Returns whether its pages may hold older bytes. */
  written(ino: number, offset: Offset, bytes: number): boolean {
    const span = this.#writing.get(ino) ?? this.#recent.get(ino);
    this.#writing.delete(ino);
    this.#recent.delete(ino);
    return span != null && offset < span.end && span.start < addOffset(offset, bytes);
  }
}
