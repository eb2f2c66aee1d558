/** Reads ahead of strides: the blocks of the next records, and none of the gaps. Each record would otherwise wait for its own round trip. */
import { BLOCK_BYTES } from "#common/protocol/limits.ts";
import type { Inode } from "../inodes/inode.ts";
import { distance, regionSpans } from "../posix/offsets.ts";
import type { AccessPattern } from "../read/access-pattern.ts";
import type { BlockFetcher } from "../read/fetch.ts";
import type { PrefetchBudget } from "./budget.ts";
import { LIMITS } from "./limits.ts";
import { prefetchSpan } from "./streams.ts";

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
    for (let index = Math.max(steps, this.#requested.get(pattern) ?? 0) + 1; index <= steps + window; index++) {
      const offset = stride.startOf(index);
      if (offset < 0 || offset >= inode.size || !Number.isSafeInteger(offset)) return;
      const spans = regionSpans(offset, distance(offset, inode.size, recordBytes));
      // The first read of a region fetches its record.
      if (!spans.every(({ region }) => inode.content.isRegionKnown(region))) return;
      for (const span of spans) prefetchSpan(this.#fetcher, inode, span, { isDirect: false, isStream: false });
      this.#requested.set(pattern, index);
      this.#budget.streamAsked(pattern, cachedBytes);
    }
  }
}
