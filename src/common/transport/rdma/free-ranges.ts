/** Allocates parts of registered memory by their size, lowest first, so that the rest of unpinned memory never becomes resident. */

/** Parts start and end at multiples of this, as O_DIRECT requires. */
const ALIGNMENT_BYTES = 4_096;

export interface MemoryRange {
  readonly at: number;
  readonly bytes: number;
}

export function alignedBytes(bytes: number): number {
  return Math.ceil(bytes / ALIGNMENT_BYTES) * ALIGNMENT_BYTES;
}

export class FreeRanges {
  /** The free ranges are in ascending order, and never adjacent. */
  readonly #ranges: MemoryRange[];

  constructor(bytes: number) {
    this.#ranges = [{ at: 0, bytes }];
  }

  /** Allocates a range, or returns null if no free range is long enough. */
  take(wantedBytes: number): MemoryRange | null {
    const bytes = alignedBytes(wantedBytes);
    const index = this.#ranges.findIndex((range) => range.bytes >= bytes);
    const range = this.#ranges[index];
    if (range === undefined) return null;
    if (range.bytes === bytes) this.#ranges.splice(index, 1);
    else this.#ranges[index] = { at: range.at + bytes, bytes: range.bytes - bytes };
    return { at: range.at, bytes };
  }

  /** Frees a range that take() has returned. */
  release({ at, bytes }: MemoryRange): void {
    const index = this.#ranges.findLastIndex((range) => range.at < at) + 1;
    const [before, after] = [this.#ranges[index - 1], this.#ranges[index]];
    const bytesBefore = before !== undefined && before.at + before.bytes === at ? before.bytes : 0;
    const bytesAfter = after?.at === at + bytes ? after.bytes : 0;
    const merged = { at: at - bytesBefore, bytes: bytesBefore + bytes + bytesAfter };
    this.#ranges.splice(index - Math.sign(bytesBefore), Math.sign(bytesBefore) + Math.sign(bytesAfter), merged);
  }
}
