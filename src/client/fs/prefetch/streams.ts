/** Reads ahead of streams. Whenever a stream has used half of its window, the window doubles and is filled again. */
import { CHUNK_MAX_BYTES } from "#common/protocol/limits.ts";
import type { Inode } from "../inodes/inode.ts";
import type { NamespaceCache } from "../inodes/namespace.ts";
import { addOffset, distance, regionOf, regionSpans } from "../posix/offsets.ts";
import type { Offset } from "../posix/vfs.ts";
import type { AccessPattern } from "../read/access-pattern.ts";
import type { BlockFetcher } from "../read/fetch.ts";
import { loadRegionList } from "../read/regions.ts";
import type { PrefetchBudget } from "./budget.ts";
import { LIMITS } from "./limits.ts";

interface Window {
  bytes: number;
  /** The end of the range that has been requested. */
  end: Offset;
  /** The last region whose record was prefetched; -1: none. */
  region: number;
}

export class StreamPrefetch {
  readonly #fetcher: BlockFetcher;
  readonly #budget: PrefetchBudget;
  readonly #windows = new WeakMap<AccessPattern, Window>();

  constructor(fetcher: BlockFetcher, budget: PrefetchBudget) {
    this.#fetcher = fetcher;
    this.#budget = budget;
  }

  /** The handle reads randomly. */
  end(pattern: AccessPattern): void {
    if (this.#windows.delete(pattern)) this.#budget.streamEnded(pattern);
  }

  /** The handle's stream has read up to `position`. */
  advance(namespace: NamespaceCache, inode: Inode, pattern: AccessPattern, position: Offset): void {
    let window = this.#windows.get(pattern);
    if (window === undefined) {
      window = { bytes: 0, end: position, region: -1 };
      this.#windows.set(pattern, window);
    }
    if (window.end < position) window.end = position;
    const { windowMaxBytes } = this.#budget;
    const ahead = distance(position, window.end, windowMaxBytes);
    if (ahead > Math.min(window.bytes, windowMaxBytes) / 2) return;
    window.bytes = Math.min(Math.max(2 * window.bytes, pattern.isDirect ? CHUNK_MAX_BYTES : LIMITS.streams.windowMinBytes), windowMaxBytes);
    let lacking = window.bytes - ahead;
    if (window.bytes >= LIMITS.streams.wholeChunksFromBytes) lacking -= beyondChunk(window.end, lacking);
    const wanted = distance(window.end, inode.size, lacking);
    if (wanted < lacking) this.#budget.streamEnded(pattern);
    else this.#budget.streamAsked(pattern, wanted);
    if (wanted === 0) return;
    for (const { region, start, end } of regionSpans(window.end, wanted)) {
      if (!inode.content.isRegionKnown(region)) {
        // The read fetches its own region.
        if (region > regionOf(position) && region !== window.region) {
          window.region = region;
          loadRegionList(namespace, inode, [region]).catch(() => undefined);
        }
        return;
      }
      prefetchSpan(this.#fetcher, inode, region, start, end, pattern.isDirect);
      window.end = addOffset(window.end, end - start);
    }
  }
}

/** Prefetches bytes [start, end) of a known region. */
export function prefetchSpan(
  fetcher: BlockFetcher,
  { content }: Inode,
  region: number,
  start: number,
  end: number,
  isDirect: boolean,
): void {
  content.visit(region, start, end, (from, to, extent) => {
    if (extent === null) return;
    const source = extent.source.kind === "segment" ? extent.source.stored : extent.source;
    const at = extent.offset + (from - extent.start);
    if (source?.kind === "chunk") void fetcher.prefetch(source, at, at + (to - from), isDirect);
  });
}

/** How far `offset + bytes` lies beyond a multiple of the chunk size. */
function beyondChunk(offset: Offset, bytes: number): number {
  return ((typeof offset === "number" ? offset % CHUNK_MAX_BYTES : Number(offset % BigInt(CHUNK_MAX_BYTES))) + bytes) % CHUNK_MAX_BYTES;
}
