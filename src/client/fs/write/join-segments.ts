/**
 * Joins a file's small segments before their upload. Each interleaved run has a segment of its own (../inodes/interleaved-runs.ts), and
 * would otherwise become a small object of the store at each flush. A run stays contiguous, so a reader needs no more requests.
 */
import { BLOCK_BYTES, CHUNK_MAX_BYTES } from "#common/protocol/limits.ts";
import type { DirtyLayer } from "../inodes/file-content.ts";
import { Segment } from "../inodes/segment.ts";
import type { WriteBuffer } from "./write-buffer.ts";

/** A larger segment is not worth a copy: it makes at most three objects where one would do. */
const SMALL_MAX_BYTES = CHUNK_MAX_BYTES / 3;

/** Does not wait, so no read or write sees a state in between. While L1 has no free cells, the segments stay as they are. */
export function joinSegments(buffer: WriteBuffer, layer: Readonly<DirtyLayer>): void {
  // The bases of mapped pages can refer to segments too.
  if (layer.segments.size < 2 || layer.bases.size > 0) return;
  const places = new Map<Segment, { joined: Segment; at: number }>();
  for (const group of smallGroups(layer.segments)) {
    const [first, second] = group;
    if (first === undefined || second === undefined) continue;
    const cells = buffer.arena.tryTake(Math.ceil(group.reduce((sum, { length }) => sum + length, 0) / BLOCK_BYTES));
    if (cells === null) break;
    const joined = new Segment(buffer.arena, first.namespace);
    joined.isOneRun = false;
    joined.addCells(cells);
    layer.segments.add(joined);
    for (const segment of group) {
      places.set(segment, { joined, at: joined.length });
      for (const block of segment.blocks) joined.append(block);
      layer.segments.delete(segment);
    }
    buffer.replace(group, joined);
  }
  if (places.size === 0) return;
  for (const map of layer.regions.values()) {
    for (const { start, end, source, offset } of map.clone().extents) {
      const place = source.kind === "segment" ? places.get(source) : undefined;
      if (place !== undefined) map.set(start, end, place.joined, place.at + offset);
    }
  }
}

/** The small segments in file order, in groups that each fit into a chunk. */
function* smallGroups(segments: Iterable<Segment>): Generator<Segment[]> {
  const small = [...segments].filter(({ isMutable, length }) => isMutable && length > 0 && length <= SMALL_MAX_BYTES);
  let group: Segment[] = [];
  let bytes = 0;
  for (const segment of small.sort((a, b) => Number(a.runEnd) - Number(b.runEnd))) {
    if (bytes + segment.length > CHUNK_MAX_BYTES) {
      yield group;
      [group, bytes] = [[], 0];
    }
    group.push(segment);
    bytes += segment.length;
  }
  yield group;
}
