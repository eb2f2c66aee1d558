/**
 * Repoints a refused batch's region records after compaction or key rotation has moved the file's bytes. A record maps its whole region, so
 * it still names the former chunks of the bytes that the batch has not written, and garbage collection may have deleted those.
 */
import { RECORD_CHUNKS_MAX } from "#common/protocol/limits.ts";
import { regionOfKey } from "#common/protocol/model/record-keys.ts";
import { decodeRegion, encodeRegion } from "../records/composition.ts";
import { regionFits } from "../records/inode-record.ts";
import type { PlainPut } from "../shard/change.ts";
import type { NodeView, StoredInode } from "./node-view.ts";

/** `stored` must have the content on which the batch was built. @returns `put` itself if it cannot be repointed */
export async function mergeRelocated(put: PlainPut, stored: StoredInode, view: NodeView): Promise<PlainPut> {
  if (put.written === undefined) return put;
  const region = regionOfKey(put.key);
  const theirs = await view.region(stored, region);
  if (theirs === null || !regionFits(stored.attributes, region, theirs.generation)) return put;
  const { map, generation } = decodeRegion(put.plaintext, view.keys.namespace);
  const unwritten = map.clone();
  for (const [start, end] of put.written) unwritten.clear(start, end);
  for (const { start, end, source } of unwritten.extents) {
    if (source.kind !== "chunk") continue;
    theirs.map.visit(start, end, (from, to, moved) => {
      if (moved?.source.kind === "chunk") map.set(from, to, moved.source, moved.offset + (from - moved.start));
    });
  }
  return map.extents.length > RECORD_CHUNKS_MAX ? put : { ...put, ...encodeRegion(map, generation) };
}
