/** Reads ahead of a file's runs, as far as ../read/runs.ts forecasts and the budget allows. It skips the bytes that have been read. */
import { discard } from "#common/discard.ts";
import { BLOCK_BYTES, CHUNK_MAX_BYTES } from "#common/protocol/limits.ts";
import { type ByteRange, hull } from "#common/protocol/model/byte-ranges.ts";
import type { Inode } from "../inodes/inode.ts";
import type { NamespaceCache } from "../inodes/namespace.ts";
import { type RegionSpan, regionOf, regionSpans, withinRegion } from "../posix/offsets.ts";
import { type BlockFetcher, cacheKey, type FetchMode } from "../read/fetch.ts";
import { loadRegionList } from "../read/regions.ts";
import type { Forecast, Run } from "../read/runs.ts";
import type { ChunkSource } from "../records/composition.ts";
import type { PrefetchBudget } from "./budget.ts";

type ChunkPiece = ByteRange & { readonly source: ChunkSource };

export class StreamPrefetch {
  readonly #fetcher: BlockFetcher;
  readonly #budget: PrefetchBudget;
  /** The runs that wait for a region's record. */
  readonly #waiting = new Set<Run>();

  constructor(fetcher: BlockFetcher, budget: PrefetchBudget) {
    this.#fetcher = fetcher;
    this.#budget = budget;
  }

  advance(namespace: NamespaceCache, inode: Inode, forecast: Forecast, isDirect: boolean): void {
    const { pass, run, aheadBytes, isJump, isExact } = forecast;
    if (aheadBytes < BLOCK_BYTES) return;
    if (!this.#budget.hasStream(run) && this.#isEvicted(inode, run, isDirect)) run.aheadEnd = run.end;
    if (isJump === true) for (const left of pass.runs) this.#budget.streamEnded(left);
    // A stream whose window is full needs its share too. A run with a known end takes none, because nothing would return it.
    if (isExact !== true) this.#budget.streamAsked(run, 0);
    const region = this.#fill(inode, forecast, isDirect);
    if (run.end >= inode.size) this.#budget.streamEnded(run);
    // A file of one chunk has no use for a second request, because its read is fetching that record.
    if (region === null || inode.size <= CHUNK_MAX_BYTES || this.#waiting.has(run)) return;
    this.#waiting.add(run);
    namespace.trimContents();
    loadRegionList(namespace, inode, [region])
      .then(() => this.#fill(inode, forecast, isDirect))
      .catch(discard)
      .finally(() => this.#waiting.delete(run));
  }

  /** A reader can return to a window long after it was requested. */
  #isEvicted({ content }: Inode, { end }: Run, isDirect: boolean): boolean {
    const at = withinRegion(end);
    const extent = content.storedRegion(regionOf(end)).at(at);
    if (extent?.source.kind !== "chunk") return false;
    return this.#fetcher.isAbsent(cacheKey(extent.source, isDirect), Math.floor((extent.offset + at - extent.start) / BLOCK_BYTES));
  }

  /** Requests the rest of the run's window. Returns the region whose missing record has stopped it, or null. */
  #fill(inode: Inode, { pass, run, aheadBytes, isStream, isExact }: Forecast, isDirect: boolean): number | null {
    if (run.isGone) return null;
    const fileBytes = Math.min(Number(inode.size), Number.MAX_SAFE_INTEGER);
    const windowBytes = Math.min(aheadBytes, this.#budget.windowOf(run));
    const end = Math.min(isExact === true ? run.end + windowBytes : windowEnd(run.end, windowBytes), fileBytes);
    const { runs } = pass;
    for (let index = pass.indexAt(run.end), before = runs[index]; before !== undefined && before.end < end; before = runs[++index]) {
      const gapEnd = Math.min(runs[index + 1]?.start ?? end, end);
      for (const span of regionSpans(before.aheadEnd, gapEnd - before.aheadEnd)) {
        if (!inode.content.isRegionKnown(span.region)) return span.region;
        prefetchSpans(this.#fetcher, inode, [span], { isDirect, isStream });
        before.aheadEnd += span.end - span.start;
        if (isExact !== true) this.#budget.streamAsked(run, span.end - span.start);
      }
    }
    return null;
  }
}

/** A window advances in steps of up to half its size, so that requests are few, and those of a large window are whole chunks. */
function windowEnd(start: number, windowBytes: number): number {
  const stepBytes = Math.min(CHUNK_MAX_BYTES, Math.max(BLOCK_BYTES, 2 ** Math.floor(Math.log2(windowBytes / 2))));
  return Math.round((start + windowBytes) / stepBytes) * stepBytes;
}

/**
 * Prefetches bytes of known regions. If several mounts have written interleaved records, neighbours in a chunk lie apart in the file. They
 * still take one request.
 */
export function prefetchSpans(fetcher: BlockFetcher, { content }: Inode, spans: readonly RegionSpan[], mode: FetchMode): void {
  const pieces: ChunkPiece[] = [];
  const latest = new Map<string, ChunkPiece>();
  for (const span of spans) {
    content.visit(span.region, span.start, span.end, (from, to, extent) => {
      if (extent === null) return;
      const source = extent.source.kind === "segment" ? extent.source.stored : extent.source;
      if (source?.kind !== "chunk") return;
      const start = extent.offset + (from - extent.start);
      const piece = { source, start, end: start + (to - from) };
      const last = latest.get(source.key);
      // A gap of less than a block adds no block to the request.
      if (last !== undefined && Math.max(piece.start - last.end, last.start - piece.end) < BLOCK_BYTES) {
        Object.assign(last, hull(last, piece));
        return;
      }
      pieces.push(piece);
      latest.set(source.key, piece);
    });
  }
  for (const { source, start, end } of pieces) void fetcher.prefetch(source, start, end, mode);
}
