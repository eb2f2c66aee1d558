/** Where a file has buffered writes, and whether they would replace another mount's newer ones. */

import { maxOf } from "#common/arrays.ts";
import { CLAIMED_RANGES_MAX } from "#common/protocol/limits.ts";
import { type ByteRange, RangeSet, rangeAt, WHOLE_FILE } from "#common/protocol/model/byte-ranges.ts";
import type { DirtyLayer } from "../inodes/file-content.ts";
import type { Inode } from "../inodes/inode.ts";
import type { NamespaceCache } from "../inodes/namespace.ts";
import { distance, offsetInRegion, REGION_BYTES } from "../posix/offsets.ts";
import { loadRegionList } from "../read/regions.ts";
import { ExtentMap } from "../records/extent-map.ts";
import { isOnlyGrown, isOnlyRelocated, REGIONS_TRACKED_MAX } from "../records/inode-record.ts";
import { setsAttributes } from "../records/pending-attributes.ts";
import type { WriteBase } from "../records/write-base.ts";

function layersOf({ content: { frozen, active } }: Inode): Readonly<DirtyLayer>[] {
  return frozen === null ? [active] : [frozen, active];
}

/** An append can land anywhere, because another mount may truncate the file. For attributes, see ATTRIBUTES. */
export function dirtyRanges(inode: Inode): RangeSet {
  const dirty = new RangeSet();
  if (inode.content.appendedFrom !== null || setsAttributes(inode.pending)) dirty.add(WHOLE_FILE);
  for (const layer of layersOf(inode)) {
    for (const range of layer.rangesIn(layer.regions.keys())) dirty.add(range);
    // A flush extends the file to here, even if a truncate has cut the write that reached so far.
    if (layer.end > 0) dirty.add(rangeAt(Number(layer.end) - 1, 1));
  }
  return dirty;
}

/** The dirty bytes that a flush lays over the stored ones. Appends move instead, and mapped pages are merged. */
function overwrites(inode: Inode): { region: number; start: number; end: number }[] {
  const found: ReturnType<typeof overwrites> = [];
  const { appendedFrom } = inode.content;
  for (const { regions, bases } of layersOf(inode)) {
    for (const [region, { extents }] of regions) {
      const limit = appendedFrom === null ? REGION_BYTES : distance(offsetInRegion(region, 0), appendedFrom, REGION_BYTES);
      const mapped = bases.get(region) ?? new ExtentMap();
      for (const extent of extents) {
        mapped.visit(extent.start, Math.min(extent.end, limit), (start, end, base) => {
          if (base === null) found.push({ region, start, end });
        });
      }
    }
  }
  return found;
}

/** The bytes whose change by another mount makes a late flush conflict. */
function contestedRanges(inode: Inode): readonly ByteRange[] {
  const contested = new RangeSet();
  for (const { region, start, end } of overwrites(inode)) contested.add(rangeAt(offsetInRegion(region, start), end - start));
  // A flush extends the file to here, even if a truncate has cut the write that reached so far.
  if (inode.content.appendedFrom === null)
    for (const { end } of layersOf(inode)) if (end > inode.stored.size) contested.add(rangeAt(Number(end) - 1, 1));
  return contested.ranges;
}

/** Whether another mount has changed bytes of the file's late writes. The flush checks the inode's version, so no later change is missed. */
export async function meetsNewerData(namespace: NamespaceCache, inode: Inode, base: WriteBase): Promise<boolean> {
  let isKnown = base.hasLapsed === true;
  for (const ranges of Iterator.from(isKnown ? contestedRanges(inode) : []).chunks(CLAIMED_RANGES_MAX)) {
    const fate = await namespace.shard.writeFate(inode.number, ranges);
    if (fate === "changed") return true;
    isKnown &&= fate === "unchanged";
  }
  return !isKnown && (await meetsNewerRecords(namespace, inode, base));
}

/**
 * Judges late writes by the records alone, if the node does not know the fate of their bytes. Returns whether one lies on stored bytes of a
 * region that has changed since `base`, or the file was cut since. Records do not say when each byte was written, so this can be a false
 * alarm. It misses a cut that later writes or extensions have made up for.
 */
async function meetsNewerRecords(namespace: NamespaceCache, inode: Inode, base: WriteBase): Promise<boolean> {
  const { size, allocated, generation, regionGenerations } = inode.stored;
  // A write leaves its generation in a region. A truncate or a hole may leave no other trace than the steps of the generation since then.
  const written = size > REGIONS_TRACKED_MAX * REGION_BYTES ? generation : maxOf([base.generation, ...regionGenerations]);
  const wasResized = generation > base.generation && !isOnlyRelocated(written, generation);
  const wasCut = size < base.size || allocated < base.allocated || (wasResized && !isOnlyGrown(written, generation));
  const generations = new Map(regionGenerations.entries());
  for (const { region, start, end } of overwrites(inode)) {
    if (wasCut || (wasResized && offsetInRegion(region, end) > size)) return true;
    // Beyond the regions that the attributes track, only the record has its generation.
    if (region >= REGIONS_TRACKED_MAX && !generations.has(region))
      for (const record of await namespace.shard.regions(inode, [region])) generations.set(region, record.generation);
    if ((generations.get(region) ?? generation) <= base.generation) continue;
    while (!inode.content.isRegionKnown(region)) await loadRegionList(namespace, inode, [region]);
    const stored = inode.content.storedRegion(region);
    if ((stored.extents[stored.indexAfter(start)]?.start ?? end) < end) return true;
  }
  return false;
}
