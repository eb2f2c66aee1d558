/** Tells a stream from a stride: reads that overtake each other return to the bytes that they have skipped, and a stride never does. */

/** Read-ahead fetches the gaps too, so it then costs at most 2.5 bytes for each byte read. */
const DENSE_FROM = 0.4;

/** The fraction that recent reads have covered of the part of a file in which they lie. */
export class ReadDensity {
  readonly #reachBytes: number;
  #start = Number.POSITIVE_INFINITY;
  #end = Number.NEGATIVE_INFINITY;
  #readBytes = 0;

  /** `reachBytes`: the part has at most this size, and a read that is further from it starts a new one. */
  constructor(reachBytes: number) {
    this.#reachBytes = reachBytes;
  }

  /** The bytes read in the part. */
  get readBytes(): number {
    return this.#readBytes;
  }

  /** Records a read. Returns whether the reads are dense enough for read-ahead. */
  add(start: number, end: number): boolean {
    const reach = this.#reachBytes;
    if (start > this.#end + reach || end < this.#start - reach) this.reset();
    const isBackwards = start < this.#start;
    this.#start = Math.min(this.#start, start);
    this.#end = Math.max(this.#end, end);
    const span = Math.max(1, this.#end - this.#start);
    const density = Math.min(1, (this.#readBytes + (end - start)) / span);
    const kept = Math.min(span, reach);
    if (isBackwards) this.#end = this.#start + kept;
    else this.#start = this.#end - kept;
    this.#readBytes = density * kept;
    return density >= DENSE_FROM;
  }

  reset(): void {
    this.#start = Number.POSITIVE_INFINITY;
    this.#end = Number.NEGATIVE_INFINITY;
    this.#readBytes = 0;
  }
}
