/** Divides the node's file descriptor limit among shards, chunks and connections. */
import { DESCRIPTORS_PER_SHARD } from "#node/metadata/sqlite/engine.ts";

export interface DescriptorBudget {
  /** Namespaces that are open at a time. */
  readonly shards: number;
  /** Chunk files that are kept open for reading, of all tenants. */
  readonly chunkFiles: number;
  readonly connections: number;
}

/** The descriptors reserved for the process itself, its logs and databases, and chunks that are being written. */
const RESERVED = 64;
/** The minimum for one namespace, one client's connections, and some chunks. */
const OPEN_FILES_MIN = 128;
/** An open shard has a page cache of up to 32 MiB, so more would exhaust memory first. */
const SHARDS_MAX = 256;
/** A file that is also read with O_DIRECT takes two descriptors. */
const CHUNK_FILES_MAX = 1_024;

/** @throws Error, one line, if the limit is too low */
export function divideDescriptors(limit: number): DescriptorBudget {
  if (limit < OPEN_FILES_MIN)
    throw new Error(
      `this process may open ${limit} files (ulimit -n), and a storage node needs at least ${OPEN_FILES_MIN}; raise the limit`,
    );
  const free = limit - RESERVED;
  const shards = Math.min(SHARDS_MAX, Math.max(2, Math.floor((0.35 * free) / DESCRIPTORS_PER_SHARD)));
  const chunkFiles = Math.min(CHUNK_FILES_MAX, Math.max(8, Math.floor((0.2 * free) / 2)));
  return { shards, chunkFiles, connections: free - shards * DESCRIPTORS_PER_SHARD - 2 * chunkFiles };
}
