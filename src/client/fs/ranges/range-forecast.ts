/** Predicts the ranges that a mount will read, or write, next. One request then covers many accesses. */
import { MIB, RANGES_AHEAD_MAX } from "#common/protocol/limits.ts";
import { type ByteRange, RANGE_END, rangeAt } from "#common/protocol/model/byte-ranges.ts";

/** Each request reaches this many times further than the last one, and each recall as much less. */
const GROWTH = 4;
/** A few seconds of a fast stream. */
const REACH_MAX_BYTES = 4_096 * MIB;

export class RangeForecast {
  /** The latest adjacent accesses. The kernel splits a call at page boundaries, so a record can arrive in parts. */
  #run: ByteRange | null = null;
  #isSequential = false;
  #recordBytes = 0;
  #strideBytes = 0;
  /** Consecutive runs that began one stride after the previous one. */
  #strides = 0;
  #reachBytes = 0;

  /** Call it for every access. Repeating the last one changes nothing. */
  accessed(range: ByteRange): void {
    const run = this.#run;
    if (run !== null && range.start >= run.start && range.end <= run.end) return;
    this.#isSequential = range.start === run?.end;
    this.#run = run !== null && this.#isSequential ? { start: run.start, end: range.end } : range;
    if (run === null || this.#isSequential) return;
    const strideBytes = range.start - run.start;
    this.#strides = strideBytes === this.#strideBytes ? this.#strides + 1 : 0;
    this.#strideBytes = strideBytes;
    this.#recordBytes = run.end - run.start;
  }

  /** The ranges to request together with that of an access. */
  ahead(range: ByteRange): ByteRange[] {
    const run = this.#run ?? range;
    if (this.#strides > 0 && run.end - run.start <= this.#recordBytes) {
      const length = Math.min(RANGES_AHEAD_MAX, GROWTH * this.#strides);
      const starts = Array.from({ length }, (_, i) => run.start + i * this.#strideBytes);
      return starts.filter((start) => start >= 0).map((start) => rangeAt(start, this.#recordBytes));
    }
    const reach = this.#reachBytes;
    this.#reachBytes = Math.min(REACH_MAX_BYTES, GROWTH * Math.max(reach, range.end - range.start));
    return [{ start: this.#isSequential ? range.start : Math.max(0, range.start - reach), end: Math.min(RANGE_END, range.end + reach) }];
  }

  recalled(): void {
    this.#reachBytes = Math.floor(this.#reachBytes / GROWTH);
  }
}
