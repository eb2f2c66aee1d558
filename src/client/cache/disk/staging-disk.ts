/** The interface between staging and L2 (DiskCache). Staged chunks are not in L2's index, because their number has no limit. */
import type { ChunkRef } from "#client/crypto/chunk-seal.ts";
import type { FaultKind } from "./disk-faults.ts";

/** An alignment that satisfies O_DIRECT on any device. */
export const SECTOR_BYTES = 4_096;

/** The length that a staged chunk occupies in its file. */
export function padded(bytes: number): number {
  return Math.ceil(bytes / SECTOR_BYTES) * SECTOR_BYTES;
}

/** A whole chunk in an image or a pack. */
export interface StagedChunk {
  readonly path: string;
  readonly offset: number;
  /** The CRC32 of each block, as u32le. */
  readonly crcs: Uint8Array;
  /** Once it is aborted, the bytes may be zeroed. */
  readonly released: AbortSignal;
  /** The chunk is corrupt, and must not be found again. */
  discard(): void;
}

/** A file that is one chunk of at most DISK_RANGE_MAX_BYTES. */
export interface StagedFile extends Pick<StagedChunk, "path" | "offset" | "crcs"> {
  readonly bytes: number;
}

/** A block's entry in StagedChunk.crcs, or -1. Bytewise, because a DataView would move the small array out of the JavaScript heap. */
export function crcAt(crcs: Uint8Array, block: number): number {
  if (4 * block + 4 > crcs.length) return -1;
  let crc = 0;
  for (let at = 4 * block + 3; at >= 4 * block; at--) crc = (crc << 8) | (crcs[at] as number);
  return crc >>> 0;
}

export interface StagedChunkSource {
  /** The data of all datasets. */
  readonly bytes: number;
  find(ref: ChunkRef): StagedChunk | null;
}

export interface StagingDisk {
  /** Whether the blocks are cached. */
  has(ref: ChunkRef, first: number, count: number): boolean;
  /** Fills cells. Returns false on a miss or a fault. @throws DiskStallError */
  read(ref: ChunkRef, first: number, cells: readonly number[]): Promise<boolean>;
  /** From now on, reads look for a chunk there first. */
  readStagedFrom(source: StagedChunkSource): void;
  /** Closes the descriptor of an image or pack that is deleted or created. */
  closeStaged(path: string): void;
  /** Zeroizes the own file of a chunk that is now staged. */
  discard(ref: ChunkRef): void;
  /** Pins a cached chunk for a dataset of release 0.1.0. Returns false unless all its blocks are cached. */
  pin(ref: ChunkRef): boolean;
  /** Zeroizes a chunk that pin() has pinned. */
  unpinChunk(ref: ChunkRef): Promise<void>;
  /** Evicts unpinned chunks, also of other pools, until `bytes` are free. Returns false if that is impossible. */
  freeSpace(bytes: number): Promise<boolean>;
  /** Staged data was found corrupt. */
  onFault(kind: FaultKind, detail: string): void;
}
