/** The size and free space of a filesystem. */
import { statfsSync } from "node:fs";

/** With fewer free inodes a filesystem counts as full. The rest are for WALs, and for the small files that the node replaces. */
const FREE_INODES_MIN = 64;

export const METADATA_DISK_FULL = "the node's disk is full: it has no space for metadata";
export const CHUNK_DISK_FULL = "the node's disk is full: it has no space for chunks";

export interface DiskSpace {
  readonly totalBytes: number;
  readonly freeBytes: number;
}

/** @throws system errors */
export function diskSpace(path: string): DiskSpace {
  const { bsize, blocks, bavail, files, ffree } = statfsSync(path);
  // Btrfs, for one, reports no inodes at all.
  const lacksInodes = files > 0 && ffree < FREE_INODES_MIN;
  return { totalBytes: bsize * blocks, freeBytes: lacksInodes ? 0 : bsize * bavail };
}

/** The unit of st_blocks (stat(2)). */
const STAT_BLOCK_BYTES = 512;

export function allocatedBytes({ blocks }: { readonly blocks: number }): number {
  return blocks * STAT_BLOCK_BYTES;
}
