/** Reads ahead of strides: the blocks of the next records, and none of the gaps. Each record would otherwise wait for its own round trip. */
import { BLOCK_BYTES } from "#common/protocol/limits.ts";
import type { Inode } from "../inodes/inode.ts";
import { distance, type RegionSpan, regionSpans } from "../posix/offsets.ts";
import type { AccessPattern } from "../read/access-pattern.ts";
import type { BlockFetcher } from "../read/fetch.ts";
import type { PrefetchBudget } from "./budget.ts";
import { LIMITS } from "./limits.ts";
import { prefetchSpans } from "./streams.ts";

export class StridePrefetch {
  readonly #fetcher: BlockFetcher;
  readonly #budget: PrefetchBudget;
  /** The index of each handle's last requested record. */
  readonly #requested = new WeakMap<AccessPattern, number>();

  constructor(fetcher: BlockFetcher, budget: PrefetchBudget) {
    this.#fetcher = fetcher;
    this.#budget = budget;
  }

  /** The handle's reads are no stride. */
  end(pattern: AccessPattern): void {
    if (this.#requested.delete(pattern)) this.#budget.streamEnded(pattern);
  }

  advance(inode: Inode, pattern: AccessPattern): void {
    const { stride } = pattern;
    const { steps, recordBytes } = stride;
    const cachedBytes = recordBytes + BLOCK_BYTES;
    const window = Math.min(steps * LIMITS.strides.windowPart, LIMITS.strides.recordsMax, this.#budget.windowOf(pattern) / cachedBytes);
    const requested = Math.max(steps, this.#requested.get(pattern) ?? 0);
    // The window advances by half its size, so that neighbours in a chunk can share a request.
    if (requested - steps > window / 2) return;
    const spans: RegionSpan[] = [];
    for (let index = requested + 1; index <= steps + window; index++) {
      const offset = stride.startOf(index);
      if (offset < 0 || offset >= inode.size || !Number.isSafeInteger(offset)) break;
      const record = regionSpans(offset, distance(offset, inode.size, recordBytes));
      // The first read of a region fetches its record.
      if (!record.every(({ region }) => inode.content.isRegionKnown(region))) break;
      for (const span of record) spans.push(span);
      this.#requested.set(pattern, index);
      this.#budget.streamAsked(pattern, cachedBytes);
    }
    prefetchSpans(this.#fetcher, inode, spans, { isDirect: false, isStream: false });
  }
}
