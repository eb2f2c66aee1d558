/**
 * Three-way merge of pages that were written through a shared mapping. Where another mount has changed a page since the kernel cached it, only the bytes
 * that differ from the page's base (../inodes/page-bases.ts) are this mount's. All others take the stored value.
 */
import { CHUNK_MAX_BYTES } from "#common/protocol/limits.ts";
import type { DirtyLayer, MergedRange } from "../inodes/file-content.ts";
import type { Inode } from "../inodes/inode.ts";
import type { Base } from "../inodes/page-bases.ts";
import { Segment, type Source } from "../inodes/segment.ts";
import type { Extent } from "../records/extent-map.ts";
import { readExtent } from "./defragment.ts";
import type { WriteBuffer } from "./write-buffer.ts";

/** A dirty range whose stored bytes no longer come from its base. All three extents have its bounds; `theirs` null: a hole. */
interface Overlap {
  readonly region: number;
  readonly ours: Extent<Source>;
  readonly base: Extent<Base>;
  readonly theirs: Extent<Base> | null;
}

interface Merged extends MergedRange {
  readonly bytes: Uint8Array;
}

/** Puts the merged pages into `layer`, a fork of `frozen`. Their regions must be known. */
export async function mergePages(buffer: WriteBuffer, inode: Inode, frozen: DirtyLayer, layer: DirtyLayer): Promise<void> {
  let batch: Merged[] = [];
  let batchBytes = 0;
  const addBatch = async (): Promise<Segment> => {
    const segment = new Segment(buffer.arena, inode.content.namespace);
    segment.addCells(await buffer.arena.take(segment.cellsNeeded(batchBytes)));
    layer.segments.add(segment);
    for (const { region, start, cached, bytes } of batch) {
      layer.regions.get(region)?.set(start, start + bytes.length, segment, segment.append(bytes));
      layer.merged.push({ region, start, cached });
      bytes.fill(0);
    }
    [batch, batchBytes] = [[], 0];
    await buffer.copies(segment);
    return segment;
  };
  for (const overlap of overlapsOf(inode, frozen)) {
    const merged = await merge(buffer, overlap);
    if (merged === null) continue;
    // Uploaded at once: the dirty and the merged pages together may not fit into L1.
    if (batchBytes + merged.bytes.length > CHUNK_MAX_BYTES) await buffer.uploads.hold(await addBatch());
    batch.push(merged);
    batchBytes += merged.bytes.length;
  }
  if (batch.length > 0) await addBatch();
}

function overlapsOf({ content }: Inode, frozen: DirtyLayer): Overlap[] {
  const overlaps: Overlap[] = [];
  for (const [region, bases] of frozen.bases) {
    const stored = content.storedRegion(region);
    for (const dirty of frozen.regions.get(region)?.extents ?? []) {
      bases.visit(dirty.start, dirty.end, (baseStart, baseEnd, before) => {
        if (before === null) return;
        stored.visit(baseStart, baseEnd, (start, end, present) => {
          const base = slice(before, start, end);
          const theirs = present && slice(present, start, end);
          if (!isSame(base, theirs)) overlaps.push({ region, ours: slice(dirty, start, end), base, theirs });
        });
      });
    }
  }
  return overlaps;
}

function slice<S>(extent: Extent<S>, start: number, end: number): Extent<S> {
  return { start, end, source: extent.source, offset: extent.offset + (start - extent.start) };
}

function isSame({ source, offset }: Extent<Base>, other: Extent<Base> | null): boolean {
  if (other === null) return source.kind === "hole";
  if (offset !== other.offset) return false;
  return source === other.source || (source.kind === "chunk" && other.source.kind === "chunk" && source.key === other.source.key);
}

/**
 * Merges one range. Returns null if the dirty bytes stay as they are.
 * @throws FsError if the base was garbage-collected: the whole page must not be written then.
 */
async function merge(buffer: WriteBuffer, { region, ours, base, theirs }: Overlap): Promise<Merged | null> {
  const read = async (extent: Extent<Base> | null): Promise<Uint8Array> =>
    extent === null || extent.source.kind === "hole"
      ? new Uint8Array(ours.end - ours.start)
      : await readExtent(buffer, { ...extent, source: extent.source });
  const [before, bytes, cached] = [await read(base), await read(theirs), await readExtent(buffer, ours)];
  for (let i = 0; i < bytes.length; i++) if (cached[i] !== before[i]) bytes[i] = cached[i] as number;
  before.fill(0);
  if (Buffer.compare(bytes, cached) !== 0) return { region, start: ours.start, cached, bytes };
  bytes.fill(0);
  cached.fill(0);
  return null;
}
