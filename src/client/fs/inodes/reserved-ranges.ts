/** The unwritten ranges of one file that fallocate(2) has reserved. */
import type { Offset } from "../posix/vfs.ts";
import { ExtentMap } from "../records/extent-map.ts";

/** A write into the middle of a range splits it. At this number of ranges, the written part stays reserved instead. */
const RANGES_MAX = 4_096;

export class ReservedRanges {
  readonly #map = new ExtentMap<null>();
  #bytes = 0;

  get bytes(): number {
    return this.#bytes;
  }

  get ranges(): [start: number, end: number][] {
    return this.#map.extents.map(({ start, end }) => [start, end]);
  }

  /** The reserved bytes in [start, end). */
  bytesIn(start: number, end: number): number {
    let bytes = 0;
    this.#map.visit(start, end, (from, to, range) => {
      if (range !== null) bytes += to - from;
    });
    return bytes;
  }

  add(start: number, end: number): void {
    // Using the position as the offset merges adjacent ranges.
    this.#map.set(start, end, null, start);
    this.#bytes = this.#map.coveredBytes;
  }

  remove(start: Offset, end: Offset): void {
    if (typeof start !== "number") return;
    const last = typeof end === "number" ? end : Number.MAX_SAFE_INTEGER;
    const at = this.#map.at(start);
    if (this.#map.extents.length >= RANGES_MAX && at !== undefined && at.start < start && at.end > last) return;
    this.#map.clear(start, last);
    this.#bytes = this.#map.coveredBytes;
  }
}
