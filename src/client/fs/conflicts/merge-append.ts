/** Moves the O_APPEND writes of a refused batch to the current end of a file that another mount has changed. */
import { RECORD_CHUNKS_MAX } from "#common/protocol/limits.ts";
import { regionOfKey } from "#common/protocol/model/record-keys.ts";
import { now } from "../posix/clock.ts";
import { REGION_BYTES } from "../posix/offsets.ts";
import { decodeRegion, inlineBytes, type StoredMap, type StoredSource } from "../records/composition.ts";
import { type InodeAttributes, nextGeneration, regionFits, withGenerations } from "../records/inode-record.ts";
import type { PlainPut } from "../shard/change.ts";
import { INLINE_MAX_BYTES, regionPut } from "../write/flush.ts";
import type { BatchChunks } from "./batch-chunks.ts";
import type { InodeIntent } from "./intent.ts";
import type { NodeView, StoredInode } from "./node-view.ts";

interface Piece {
  readonly source: StoredSource;
  readonly offset: number;
  readonly length: number;
}

export interface MergedAppend {
  readonly puts: PlainPut[];
  readonly attributes: Partial<InodeAttributes>;
}

/** Moves a batch's appends to the file's current end. Returns null if they cannot be moved. */
export async function mergeAppend(
  inode: InodeIntent,
  stored: StoredInode,
  view: NodeView,
  chunks: BatchChunks,
): Promise<MergedAppend | null> {
  const theirs = stored.attributes;
  const pieces = appendedPieces(inode, view.keys.namespace);
  if (pieces === null || inode.attributes === null || typeof theirs.size !== "number") return null;
  // The node has lost the data before the appends, as in a power failure. They would hide the gap.
  if (theirs.generation < (inode.origin?.attributes.generation ?? 0)) return null;
  const maps = new Map<number, StoredMap>();
  let size = theirs.size;
  for (const piece of pieces) {
    if (!Number.isSafeInteger(size + piece.length)) return null;
    let { source, offset } = piece;
    for (let left = piece.length; left > 0;) {
      const region = Math.floor(size / REGION_BYTES);
      let map = maps.get(region);
      if (map === undefined) {
        const current = await view.region(stored, region);
        if (current === null) return null;
        // A later write than `stored` fails the delta's version check.
        if (!regionFits(theirs, region, current.generation) && current.generation <= theirs.generation) return null;
        map = current.map;
        maps.set(region, map);
      }
      if (source.kind === "inline" && inlineBytes(map) + left > INLINE_MAX_BYTES) {
        source = await chunks.store(source.data.subarray(offset, offset + left));
        offset = 0;
      }
      const start = size % REGION_BYTES;
      const length = Math.min(left, REGION_BYTES - start);
      map.set(start, start + length, source, offset);
      if (map.extents.length > RECORD_CHUNKS_MAX) return null;
      offset += length;
      size += length;
      left -= length;
    }
  }
  const generation = nextGeneration(Math.max(inode.attributes.generation, theirs.generation));
  const { sec, nsec } = now();
  return {
    puts: Array.from(maps, ([region, map]) => regionPut(stored, region, map, generation)),
    attributes: {
      size,
      allocated: theirs.allocated + size - theirs.size,
      generation,
      regionGenerations: withGenerations(theirs.regionGenerations, maps.keys(), generation),
      mtimeSec: sec,
      mtimeNsec: nsec,
      ctimeSec: sec,
      ctimeNsec: nsec,
    },
  };
}

/** The appended bytes in file order; null: the batch does more than append. */
function appendedPieces({ isOnlyAppended, origin, attributes, regions }: InodeIntent, namespace: string): Piece[] | null {
  const from = origin?.attributes.size;
  if (!isOnlyAppended || typeof from !== "number") return null;
  const pieces: Piece[] = [];
  let at = from;
  for (const { key, plaintext } of regions.puts.toSorted((a, b) => Buffer.compare(a.key, b.key))) {
    const regionStart = regionOfKey(key) * REGION_BYTES;
    for (const { start, end, source, offset } of decodeRegion(plaintext, namespace).map.extents) {
      const skipped = at - (regionStart + start);
      if (skipped < 0) return null;
      if (skipped >= end - start) continue;
      pieces.push({ source, offset: offset + skipped, length: end - start - skipped });
      at = regionStart + end;
    }
  }
  return at === attributes?.size ? pieces : null;
}
