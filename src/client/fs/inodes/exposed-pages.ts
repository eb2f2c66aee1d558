/**
 * The kernel's pages of one file that a shared mapping could change. FUSE reports neither mmap(2) nor a store, so these are all pages that
 * are cached while a descriptor with O_RDWR is open. ../ranges/mapped-pages.ts keeps them within the mount's writable ranges.
 */
import { type ByteRange, overlap, RangeSet } from "#common/protocol/model/byte-ranges.ts";

export class ExposedPages {
  /** Whether a page may be cached outside the mount's writable ranges, as after a read during an outage. */
  lacksRanges = false;
  /** performance.now() when the last READ got its bytes. */
  filledMs = Number.NEGATIVE_INFINITY;
  readonly #cached = new RangeSet();
  /** The ranges of the running invalidations. Their pages may still change. */
  readonly #dropping = new Set<ByteRange>();
  readonly #fills = new Set<Promise<unknown>>();

  get isEmpty(): boolean {
    return this.#cached.size === 0 && this.#dropping.size === 0;
  }

  get ranges(): readonly ByteRange[] {
    const all = new RangeSet();
    for (const range of [...this.#cached.ranges, ...this.#dropping]) all.add(range);
    return all.ranges;
  }

  /** `pages` must consist of whole pages. */
  add(pages: ByteRange): void {
    this.#cached.add(pages);
  }

  overlaps(range: ByteRange): boolean {
    return this.#cached.overlaps(range) || this.#dropping.values().some((dropping) => overlap(dropping, range));
  }

  /** Whether the writeback of these bytes stays within the mount's ranges. */
  vouchesFor(range: ByteRange): boolean {
    if (this.lacksRanges) return false;
    return this.#cached.covers(range) || this.#dropping.values().some(({ start, end }) => start <= range.start && range.end <= end);
  }

  /** The largest part of `outer` around `inner` without a page. `inner` must have none. */
  gapAround(inner: ByteRange, outer: ByteRange): ByteRange {
    const dropping = new RangeSet();
    for (const range of this.#dropping) dropping.add(range);
    return dropping.gapAround(inner, this.#cached.gapAround(inner, outer));
  }

  /** Forgets whole pages once `invalidate` has ended. A page that is added meanwhile stays. */
  async drop(pages: ByteRange, invalidate: () => Promise<void>): Promise<void> {
    const dropping = { ...pages };
    this.#cached.remove(pages);
    this.#dropping.add(dropping);
    try {
      await invalidate();
    } finally {
      this.#dropping.delete(dropping);
    }
  }

  /** Tracks a READ that has its range, and waits only for its bytes. */
  noteFill(result: unknown): void {
    this.filledMs = performance.now();
    if (!(result instanceof Promise)) return;
    const filled: Promise<unknown> = Promise.allSettled([result]).then(() => {
      this.#fills.delete(filled);
      this.filledMs = performance.now();
    });
    this.#fills.add(filled);
  }

  /** Resolves when the READs that wait for their bytes at this moment have them. */
  async filled(): Promise<void> {
    await Promise.all(this.#fills);
  }
}
