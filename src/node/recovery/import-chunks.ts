/** Copies a single node's chunks into a cluster's store, and reads back each copy. */

import { mkdirSync, renameSync, rmSync } from "node:fs";
import { join } from "node:path";
import { forEachConcurrently } from "#common/async/concurrently.ts";
import { parseChunksPlace } from "#common/config/chunks-place.ts";
import type { ChunkStore, ChunkStores } from "#node/chunks/chunk-store.ts";
import { LocalChunkStores } from "#node/chunks/local/local-stores.ts";
import { type ChunkStoreOptions, openChunkStores } from "#node/chunks/open-stores.ts";
import { carryPlacements } from "#node/chunks/placement/place-tenant.ts";
import { TRAILER_BYTES, trailerFits } from "#node/chunks/trailer.ts";
import type { ClusterFile } from "#node/cluster/cluster-file.ts";
import { DataDirectory } from "#node/datadir/data-directory.ts";
import type { TenantChunkIds } from "#node/metadata/tables/chunk-id-set.ts";
import { openStored } from "./backup/stored-chunks.ts";

/** Up to 4 MiB each: enough to keep a disk and a network busy. */
const CHUNKS_AT_ONCE = 8;

export interface ImportedChunks {
  readonly directory: DataDirectory;
  readonly file: ClusterFile;
  readonly chunks: ChunkStoreOptions;
  /** The cluster's store is the one that the directory uses. */
  readonly isThere: boolean;
  readonly needed: TenantChunkIds;
  /** A tenant's part of the cluster's stores, with the names that its chunks will have in the cluster. */
  readonly storeOf: (stores: ChunkStores, tenant: string) => Promise<ChunkStore>;
  readonly stop: AbortSignal;
  readonly onProgress: (done: number, total: number, copiedBytes: number) => void;
  readonly onCorruption: (line: string) => void;
}

/** Copied chunks stay after a failure, and the next run finds them. @throws Error, NodeError, and the reason of `stop` */
export async function copyFromDirectory(job: ImportedChunks): Promise<{ chunks: number; copiedBytes: number }> {
  const { directory, needed, stop, isThere, onProgress, onCorruption } = job;
  const { total } = needed;
  using source = await openStored(directory);
  const target = await openTarget(job);
  const progress = { done: 0, copiedBytes: 0 };
  try {
    for (const [tenant, ids] of needed) {
      const [read, store] = [source.of(tenant), await job.storeOf(target.stores, tenant)];
      const copyChunk = async (id: Uint8Array): Promise<void> => {
        // An earlier run, or another tool, may have left a corrupt copy.
        if (isThere ? !(await store.exists(id)) : (await store.verify(id)) !== null) {
          const stored = isThere ? null : await read(id.toHex());
          if (stored === null) onCorruption(`tenant ${tenant}: chunk ${id.toHex()} is missing`);
          else if (!trailerFits(stored)) onCorruption(`tenant ${tenant}: chunk ${id.toHex()} fails its checksum`);
          else {
            await store.put(id, stored.subarray(0, stored.length - TRAILER_BYTES));
            const wrong = await store.verify(id);
            if (wrong !== null) onCorruption(`tenant ${tenant}: chunk ${id.toHex()} was not copied intact: ${wrong}`);
            progress.copiedBytes += stored.length;
          }
        }
        onProgress(++progress.done, total, progress.copiedBytes);
      };
      await forEachConcurrently(ids, CHUNKS_AT_ONCE, (id) => {
        stop.throwIfAborted();
        return copyChunk(id);
      });
    }
  } finally {
    await target.stores.close();
  }
  target.keep();
  return { chunks: total, copiedBytes: progress.copiedBytes };
}

/** `keep` records the new store in the data directory. */
async function openTarget({ directory, file, chunks }: ImportedChunks): Promise<{ stores: ChunkStores; keep: () => void }> {
  const place = parseChunksPlace(file.chunks);
  if (place === null) return { stores: new LocalChunkStores(new DataDirectory(directory.path, file.chunks)), keep: () => undefined };
  // A separate directory, so that the single node can still start unchanged.
  const temporary = new DataDirectory(join(directory.path, "import"));
  mkdirSync(temporary.tenants, { recursive: true, mode: 0o700 });
  const stores = await openChunkStores(temporary, file.cluster, { ...chunks, place, cacheMaxBytes: 0 });
  try {
    await carryPlacements(directory, temporary);
  } catch (error) {
    await stores.close();
    throw error;
  }
  return {
    stores,
    keep: () => {
      renameSync(temporary.chunksPlace, directory.chunksPlace);
      rmSync(temporary.path, { recursive: true, force: true });
    },
  };
}
