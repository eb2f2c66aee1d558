/** Sets of a file's bytes, as the node and a mount track them for leases on ranges. */

/** Bytes [start, end), never empty. */
export interface ByteRange {
  readonly start: number;
  readonly end: number;
}

/** The last position below this end stands for all bytes from 8 PiB on. */
export const RANGE_END = Number.MAX_SAFE_INTEGER;
export const WHOLE_FILE: ByteRange = { start: 0, end: RANGE_END };

/** `length` defaults to the rest of the file, and must not be 0. */
export function rangeAt(offset: number | bigint, length: number | bigint = RANGE_END): ByteRange {
  const start = Math.min(Number(offset), RANGE_END - 1);
  return { start, end: Math.min(start + Number(length), RANGE_END) };
}

export function overlap(a: ByteRange, b: ByteRange): boolean {
  return a.start < b.end && b.start < a.end;
}

/** The smallest range that contains both. */
export function hull(a: ByteRange, b: ByteRange): ByteRange {
  return { start: Math.min(a.start, b.start), end: Math.max(a.end, b.end) };
}

export class RangeSet {
  /** The ranges are sorted, with a gap between any two. */
  readonly #ranges: ByteRange[] = [];

  get ranges(): readonly ByteRange[] {
    return this.#ranges;
  }

  get size(): number {
    return this.#ranges.length;
  }

  covers({ start, end }: ByteRange): boolean {
    const found = this.#ranges[this.#indexAfter(start)];
    return found !== undefined && found.start <= start && end <= found.end;
  }

  overlaps({ start, end }: ByteRange): boolean {
    return (this.#ranges[this.#indexAfter(start)]?.start ?? end) < end;
  }

  /** The largest part of `outer` around `inner` that is outside the set. `inner` must be outside it. */
  gapAround(inner: ByteRange, outer: ByteRange): ByteRange {
    const next = this.#indexAfter(inner.start);
    return {
      start: Math.max(outer.start, this.#ranges[next - 1]?.end ?? 0),
      end: Math.min(outer.end, this.#ranges[next]?.start ?? RANGE_END),
    };
  }

  /** The parts of the range that are not in the set. */
  outside(range: ByteRange): readonly ByteRange[] {
    const rest = new RangeSet();
    rest.add(range);
    for (const own of this.#ranges) rest.remove(own);
    return rest.ranges;
  }

  add(range: ByteRange): void {
    const first = this.#indexAfter(range.start - 1);
    const joined = this.#startingBelow(range.end + 1, first);
    this.#ranges.splice(first, joined.length, joined.reduce(hull, range));
  }

  remove({ start, end }: ByteRange): void {
    const first = this.#indexAfter(start);
    const cut = this.#startingBelow(end, first);
    const outer = cut.reduce(hull, { start, end });
    this.#ranges.splice(first, cut.length);
    if (outer.start < start) this.add({ start: outer.start, end: start });
    if (end < outer.end) this.add({ start: end, end: outer.end });
  }

  #startingBelow(position: number, first: number): ByteRange[] {
    let next = first;
    while ((this.#ranges[next]?.start ?? position) < position) next++;
    return this.#ranges.slice(first, next);
  }

  /** The index of the first range that ends after `position`. */
  #indexAfter(position: number): number {
    let [low, high] = [0, this.#ranges.length];
    while (low < high) {
      const middle = (low + high) >>> 1;
      if ((this.#ranges[middle] as ByteRange).end > position) high = middle;
      else low = middle + 1;
    }
    return low;
  }
}

/** One mount's leases on one file. */
export class HeldRanges {
  /** No other mount buffers a write there, so the holder may cache the bytes. */
  readonly readable = new RangeSet();
  /** The held ranges that are writable. No other mount caches them either, so the holder may buffer writes. */
  readonly writable = new RangeSet();

  get size(): number {
    return this.readable.size + this.writable.size;
  }

  allows(range: ByteRange, isWrite: boolean): boolean {
    return (isWrite ? this.writable : this.readable).covers(range);
  }

  /** The ranges that another mount's access must recall. */
  conflicting(isWrite: boolean): RangeSet {
    return isWrite ? this.readable : this.writable;
  }

  add(range: ByteRange, isWrite: boolean): void {
    this.readable.add(range);
    if (isWrite) this.writable.add(range);
  }

  /** Makes way for another mount's access. */
  yieldTo(range: ByteRange, isWrite: boolean): void {
    this.writable.remove(range);
    if (isWrite) this.readable.remove(range);
  }
}
