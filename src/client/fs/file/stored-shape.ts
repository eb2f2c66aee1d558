/** Statistics on a file's stored layout. */
import type { Inode } from "../inodes/inode.ts";
import type { NamespaceCache } from "../inodes/namespace.ts";
import type { ChunkSource } from "../records/composition.ts";
import { walkRegions } from "./region-walk.ts";

export interface StoredShape {
  readonly regions: number;
  /** Contiguous runs in one chunk or record. */
  readonly fragments: number;
  readonly inlineBytes: number;
  /** Distinct chunks. */
  readonly chunks: readonly ChunkSource[];
  /** Bytes that are deduplicated within the file. */
  readonly repeatedBytes: number;
}

/** Reads all records of the file's regions. */
export async function storedShape(namespace: NamespaceCache, inode: Inode): Promise<StoredShape> {
  const chunks = new Map<string, { source: ChunkSource; usedBytes: number }>();
  const sums = { regions: 0, fragments: 0, inlineBytes: 0 };
  for await (const { map } of walkRegions(namespace, inode, 0)) {
    sums.regions++;
    sums.fragments += map.extents.length;
    for (const { source, start, end } of map.extents) {
      if (source.kind === "inline") {
        sums.inlineBytes += end - start;
        continue;
      }
      chunks.getOrInsert(source.key, { source, usedBytes: 0 }).usedBytes += end - start;
    }
  }
  const all = [...chunks.values()];
  const repeatedBytes = all.reduce((sum, { source, usedBytes }) => sum + Math.max(0, usedBytes - source.ref.bytes), 0);
  return { ...sums, chunks: all.map(({ source }) => source), repeatedBytes };
}
