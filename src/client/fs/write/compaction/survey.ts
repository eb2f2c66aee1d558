/** Finds how much of each of its chunks a file still uses. A chunk can span regions, so that takes all of the file's region records. */
import { sealedChunkBytes } from "#client/crypto/chunk-seal.ts";
import { KIB } from "#common/protocol/limits.ts";
import type { Inode } from "../../inodes/inode.ts";
import { regionOf } from "../../posix/offsets.ts";
import type { ChunkSource, StoredMap } from "../../records/composition.ts";
import type { FileRef } from "../../shard/loaded.ts";
import type { ShardClient } from "../../shard/shard-client.ts";
import { lengthOf } from "./relocation.ts";
import { scatteredPieces } from "./scattered.ts";

/** Region records per request: 16 GiB of a file. The node also bounds their bytes. */
const REGIONS_PER_RESPONSE = 256;
/** A longer file is surveyed at the node, which skips its holes. */
const CACHED_REGIONS_MAX = 1_024;
/** A namespace's quota counts at least this much for a chunk. */
export const CHUNK_COST_MIN_BYTES = 4 * KIB;
/** The parts of a region's record, rounded up: its key and seal, each chunk in its two lists, and each extent. */
const RECORD_BYTES = 128;
const REFERENCE_BYTES = 72;
const EXTENT_BYTES = 16;

export interface ChunkUse {
  readonly source: ChunkSource;
  /** Bytes that the file repeats count each time. */
  liveBytes: number;
  /** The regions that reference the chunk, in order. */
  readonly regions: number[];
  /** The version of the oldest region record that references the chunk. */
  version: number;
}

/** The space that a chunk of this much plaintext takes. */
export function chunkCost(bytes: number): number {
  return Math.max(sealedChunkBytes(bytes), CHUNK_COST_MIN_BYTES);
}

export class Survey {
  readonly chunks = new Map<string, ChunkUse>();
  liveBytes = 0;
  /** Whole chunks, and the region records. */
  physicalBytes = 0;
  /** The regions that have scattered bytes (scattered.ts), in order, and the sum of those bytes. */
  readonly scatteredRegions: number[] = [];
  scatteredBytes = 0;

  add(region: number, map: StoredMap, version: number): void {
    const { extents } = map;
    const scattered = scatteredPieces(map);
    if (scattered.length > 0) this.scatteredRegions.push(region);
    this.scatteredBytes += lengthOf(scattered);
    if (extents.length > 0) this.physicalBytes += RECORD_BYTES + extents.length * EXTENT_BYTES;
    for (const { start, end, source } of extents) {
      this.liveBytes += end - start;
      if (source.kind === "inline") {
        this.physicalBytes += end - start;
        continue;
      }
      const use = this.chunks.getOrInsertComputed(source.key, () => ({ source, liveBytes: 0, regions: [], version }));
      if (use.liveBytes === 0) this.physicalBytes += chunkCost(source.ref.bytes);
      use.liveBytes += end - start;
      if (use.regions.at(-1) === region) continue;
      use.regions.push(region);
      use.version = Math.min(use.version, version);
      this.physicalBytes += REFERENCE_BYTES;
    }
  }
}

/** Surveys a file without a request, and without the records' versions. null: some region is not cached. */
export function surveyCached({ content, stored: { size } }: Inode): Survey | null {
  const last = regionOf(typeof size === "number" ? Math.max(0, size - 1) : size);
  if (last >= CACHED_REGIONS_MAX) return null;
  const survey = new Survey();
  for (let region = 0; region <= last; region++) {
    if (!content.isRegionKnown(region)) return null;
    survey.add(region, content.storedRegion(region), 0);
  }
  return survey;
}

/** The file may change meanwhile, so the result is an estimate: no record may be built from it. @throws FsError */
export async function surveyStored(shard: ShardClient, file: FileRef): Promise<Survey> {
  const survey = new Survey();
  for (let from = 0, isLast = false; !isLast;) {
    const { found, more } = await shard.regionsFrom(file, from, REGIONS_PER_RESPONSE);
    for (const { region, map, version } of found) {
      survey.add(region, map, version);
      from = region + 1;
    }
    isLast = !more || found.length === 0;
  }
  return survey;
}
