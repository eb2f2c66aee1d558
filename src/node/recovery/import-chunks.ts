/** Copies a single node's chunks into a cluster's store, and reads back each copy. */

import { mkdirSync, renameSync, rmSync } from "node:fs";
import { join } from "node:path";
import { parseChunksPlace } from "#common/config/chunks-place.ts";
import type { ChunkStore, ChunkStores } from "#node/chunks/chunk-store.ts";
import { LocalChunkStores } from "#node/chunks/local/local-stores.ts";
import { type ChunkStoreOptions, openChunkStores } from "#node/chunks/open-stores.ts";
import { carryPlacements } from "#node/chunks/placement/place-tenant.ts";
import { TRAILER_BYTES } from "#node/chunks/trailer.ts";
import type { ClusterFile } from "#node/cluster/cluster-file.ts";
import { DataDirectory } from "#node/datadir/data-directory.ts";
import type { TenantChunkIds } from "#node/metadata/tables/chunk-id-set.ts";
import { openStored, readObject } from "./backup/stored-chunks.ts";
import { type ChunkTarget, copyChunks } from "./copy-chunks.ts";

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
      await copyChunks({
        from: isThere ? async () => null : source.of(tenant),
        to: targetIn(await job.storeOf(target.stores, tenant), isThere),
        ids,
        stop,
        onChunk: (bytes) => {
          progress.copiedBytes += bytes;
          onProgress(++progress.done, total, progress.copiedBytes);
        },
        onFault: (id, fault) => onCorruption(`tenant ${tenant}: chunk ${id} ${fault}`),
      });
    }
  } finally {
    await target.stores.close();
  }
  target.keep();
  return { chunks: total, copiedBytes: progress.copiedBytes };
}

/** `isThere` says that the store has the originals, which need only exist. */
function targetIn(store: ChunkStore, isThere: boolean): ChunkTarget {
  return {
    check: "bytes",
    async stateOf(id) {
      // An earlier run, or another tool, may have left a corrupt copy.
      if (!isThere) return "unverified";
      return (await store.exists(Uint8Array.fromHex(id))) ? "verified" : "absent";
    },
    get: readObject(store),
    put: async (id, stored) => void (await store.put(Uint8Array.fromHex(id), stored.subarray(0, -TRAILER_BYTES))),
  };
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
