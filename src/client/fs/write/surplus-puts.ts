/**
 * The node holds a chunk once for each put, and a delta ends one hold of each chunk that is new to one of its records. A put of bytes that the record has
 * already, or a second put of the same bytes, is surplus: its chunk is never collected unless the client releases it.
 */

import type { ChunkRef } from "#client/crypto/chunk-seal.ts";
import { discard } from "#common/discard.ts";
import type { Segment, Source } from "../inodes/segment.ts";
import type { ChunkSource, StoredMap } from "../records/composition.ts";
import type { ExtentMap } from "../records/extent-map.ts";
import type { UnsentSegment } from "./unsent-segment.ts";

/** A region in a delta: its record as the node had it, and the bytes written over it. */
export interface WrittenRegion {
  readonly before: StoredMap;
  readonly dirty: Pick<ExtentMap<Source>, "extents">;
}

/** Segments whose put a delta has accounted for. After a conflict a region can be committed twice. */
const counted = new WeakSet<Segment>();

/** Releases the surplus puts of a delta that was accepted. `release` is called at most twice, and only when there is a surplus. */
export function releaseSurplusPuts(
  regions: readonly WrittenRegion[],
  unsent: UnsentSegment | undefined,
  release: (refs: ChunkRef[]) => void,
): void {
  const puts = new Map<Segment, ChunkSource>();
  const added = new Set<string>();
  for (const { before, dirty } of regions) {
    let known: Set<string> | null = null;
    for (const { source } of dirty.extents) {
      if (source.kind !== "segment") continue;
      const chunk = source === unsent?.segment ? unsent.source : source.stored;
      if (chunk === null) continue;
      known ??= new Set(before.extents.flatMap((extent) => (extent.source.kind === "chunk" ? extent.source.key : [])));
      if (!known.has(chunk.key)) added.add(chunk.key);
      if (!counted.has(source)) puts.set(source, chunk);
    }
  }
  const surplus: ChunkRef[] = [];
  for (const [segment, { key, ref }] of puts) {
    counted.add(segment);
    if (added.delete(key)) continue;
    if (segment.stored !== null) surplus.push(ref);
    // A release must not overtake its put.
    else unsent?.send().then(() => release([ref]), discard);
  }
  if (surplus.length > 0) release(surplus);
}
