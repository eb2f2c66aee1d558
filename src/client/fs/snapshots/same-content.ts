/**
 * Compares two files of one namespace by their records, and reads no chunk. Equal records prove equal content. Equal content can have
 * different records, as after a key rotation, or when it was written in other pieces.
 */
import type { StoredMap, StoredSource } from "../records/composition.ts";
import type { Extent } from "../records/extent-map.ts";
import { type InodeAttributes, regionFits } from "../records/inode-record.ts";
import { CorruptionError } from "../shard/corruption.ts";
import type { ShardClient } from "../shard/shard-client.ts";

/** Region records per request. The node also bounds their bytes. */
const REGIONS_PER_RESPONSE = 256;

export interface StoredFile {
  /** The shard of the live namespace, or of one of its snapshots. */
  readonly shard: ShardClient;
  readonly number: number;
  readonly attributes: InodeAttributes;
}

/** The attributes are outdated, or the node has withheld a record. */
class MismatchedRegion extends Error {}

/**
 * Whether the records prove that two files have the same content. False also if a record is corrupt, or a file changes meanwhile.
 * @throws FsError
 */
export async function hasSameContent(a: StoredFile, b: StoredFile): Promise<boolean> {
  if (a.attributes.size !== b.attributes.size) return false;
  if (a.attributes.size === 0) return true;
  if (a.attributes.fileId === b.attributes.fileId && a.attributes.generation === b.attributes.generation) return true;
  const [ofA, ofB] = [regionsOf(a), regionsOf(b)];
  try {
    for (;;) {
      const [{ value: left }, { value: right }] = await Promise.all([ofA.next(), ofB.next()]);
      if (left === undefined || right === undefined) return left === right;
      if (left.region !== right.region || !isSameMap(left.map, right.map)) return false;
    }
  } catch (error) {
    if (error instanceof CorruptionError || error instanceof MismatchedRegion) return false;
    throw error;
  }
}

/** The regions that are not holes. */
async function* regionsOf({ shard, number, attributes }: StoredFile): AsyncGenerator<{ region: number; map: StoredMap }, undefined> {
  const { fileId, regionGenerations } = attributes;
  let missing = regionGenerations.filter((generation) => generation !== 0).length;
  for (let from = 0, isLast = false; !isLast;) {
    const { found, more } = await shard.regionsFrom({ number, fileId }, from, REGIONS_PER_RESPONSE);
    for (const { region, generation, map } of found) {
      if (!regionFits(attributes, region, generation)) throw new MismatchedRegion();
      if (region < regionGenerations.length) missing--;
      from = region + 1;
      if (!map.isEmpty) yield { region, map };
    }
    isLast = !more || found.length === 0;
  }
  if (missing > 0) throw new MismatchedRegion();
}

/** The two may split a run of bytes into different extents. */
function isSameMap(a: StoredMap, b: StoredMap): boolean {
  let isSame = a.coveredBytes === b.coveredBytes;
  for (const extent of a.extents) {
    b.visit(extent.start, extent.end, (start, end, other) => {
      isSame &&= other !== null && isSameRange(extent, other, start, end);
    });
  }
  return isSame;
}

function isSameRange(a: Extent<StoredSource>, b: Extent<StoredSource>, start: number, end: number): boolean {
  const [inA, inB] = [a.offset + start - a.start, b.offset + start - b.start];
  if (a.source.kind === "chunk") return b.source.kind === "chunk" && a.source.key === b.source.key && inA === inB;
  if (b.source.kind === "chunk") return false;
  return Buffer.compare(a.source.data.subarray(inA, inA + end - start), b.source.data.subarray(inB, inB + end - start)) === 0;
}
