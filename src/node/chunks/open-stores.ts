/** Finds the chunks of a data directory: in the directory, or in the object store that it belongs to. */

import { rmSync } from "node:fs";
import { type ChunksPlace, formatChunksPlace } from "#common/config/chunks-place.ts";
import type { Logger } from "#common/log.ts";
import { NodeError } from "#common/protocol/errors.ts";
import type { DataDirectory } from "#node/datadir/data-directory.ts";
import type { DiskShare } from "#node/disk/disk-share.ts";
import type { ChunkStores } from "./chunk-store.ts";
import type { CacheIndex } from "./disk-cache/cache-index.ts";
import type { NodeCache } from "./disk-cache/chunk-cache.ts";
import { LocalChunkStores } from "./local/local-stores.ts";
import { requireFreeForStore } from "./nesting/rules.ts";
import type { ObjectPlace } from "./objects/object-place.ts";
import { objectRecords } from "./objects/object-records.ts";
import { markOwner, ownerOf } from "./objects/owner-mark.ts";
import { openPlace } from "./open-place.ts";
import { readPlace, type StoredAccess, type StoredPlace, writePlace } from "./place-file.ts";
import { TenantPlaces } from "./placement/tenant-places.ts";
import { SharedDirectory } from "./shared-directory.ts";
import { type CandidateStore, directoryRecords } from "./store-records.ts";

/** The options of this start. Omitted ones keep their previous values. */
export interface ChunkStoreOptions extends StoredAccess {
  readonly place?: ChunksPlace | undefined;
  /** Size of the disk cache for an object store's chunks; 0 disables it. */
  readonly cacheMaxBytes?: number | undefined;
  /** Directories for the chunk cache, one for each disk. Default: the data directory. */
  readonly cacheDisks?: readonly string[] | undefined;
  /** The node's name in its cluster. */
  readonly node?: string | undefined;
  /** The cluster's chunks have moved, so the directory's record of their store may be outdated. */
  readonly hasMoved?: boolean;
  readonly logger?: Logger;
}

/** A cluster's store, which accepts no chunk unless it names the cluster. */
export interface UnprovenStore extends CandidateStore {
  /** Makes the store name the cluster, and records it in the data directory. Call it once the store is known to be the cluster's. */
  adopt(): Promise<void>;
}

export interface NodeStores extends ChunkStores {
  /** Only the node of a cluster has this. */
  readonly unproven?: UnprovenStore | undefined;
  /** Only an object store has a cache. */
  readonly cacheIndex?: CacheIndex | undefined;
}

type OpenCache = () => Promise<NodeCache | null>;
/** The treatment of an object store without kiseki.json. "defer" leaves the decision to the caller of UnprovenStore.adopt. */
type IfUnmarked = "mark" | "refuse" | "defer";

/**
 * Opens the stores of a starting node. The first start fixes the location of its chunks; in a cluster, `unproven.adopt` does.
 * @throws Error, one line, if the directory's chunks are elsewhere, or the store is foreign or unusable
 */
export async function openChunkStores(
  directory: DataDirectory,
  cluster: string,
  { place, cacheMaxBytes = 0, cacheDisks = [], node, hasMoved = false, logger, ...access }: ChunkStoreOptions,
  openFilesMax?: number,
  disk?: DiskShare,
): Promise<NodeStores> {
  const stored = hasMoved || directory.sharedChunks !== null ? null : readPlace(directory.chunksPlace);
  const isNew = stored === null && !hasMoved;
  const name = place === undefined ? stored?.chunks : formatChunksPlace(place);
  if (isNew && name !== undefined && directory.tenantNames().length > 0) {
    throw new Error(
      `${directory.path}: its chunks are in the directory itself, not in ${name}; start it without --chunks, or use a new directory; kiseki move-chunks changes the store`,
    );
  }
  if (stored !== null && name !== stored.chunks) {
    throw new Error(
      `${directory.path}: its chunks are in ${stored.chunks}, not in ${name}; start it without --chunks, or use a new directory; kiseki move-chunks changes the store`,
    );
  }
  if (name === undefined) {
    const shared = SharedDirectory.of(directory);
    const stores = new LocalChunkStores(directory, openFilesMax, disk, "node", shared);
    return shared === null ? stores : Object.assign(stores, { unproven: unprovenDirectory(directory, shared) });
  }
  const given = Object.fromEntries(Object.entries(access).filter(([, value]) => value !== undefined));
  // The opt-out lasts until the next start: leaving the option out takes it back.
  const now: StoredPlace = { ...stored, ...given, insecure: access.insecure, chunks: name, cluster };
  const cache: OpenCache = async () => {
    const [{ chooseCacheDirectories }, { NodeCache }] = await Promise.all([
      import("./disk-cache/cache-directories.ts"),
      import("./disk-cache/chunk-cache.ts"),
    ]);
    const settings = { maxBytes: cacheMaxBytes, disks: cacheDisks, node: node === undefined ? cluster : `${cluster}.${node}` };
    const directories = await chooseCacheDirectories(directory, settings);
    return directories.length === 0 ? null : await NodeCache.open(directories, cacheMaxBytes, openFilesMax, logger);
  };
  if (node !== undefined) return await openObjectStores(directory, now, "defer", cache);
  const stores = await openObjectStores(directory, now, isNew ? "mark" : "refuse", cache);
  await writePlace(directory.chunksPlace, now);
  return stores;
}

function unprovenDirectory(directory: DataDirectory, shared: SharedDirectory): UnprovenStore {
  return {
    records: directoryRecords(shared.path),
    namesCluster: shared.isMarked,
    async adopt() {
      shared.mark();
      // This file names an object store from before a move or an import.
      rmSync(directory.chunksPlace, { force: true });
    },
  };
}

/** Opens the stores of a stopped node. @throws Error, one line */
export async function openStoredChunks(directory: DataDirectory): Promise<ChunkStores> {
  const stored = readPlace(directory.chunksPlace);
  return stored === null ? new LocalChunkStores(directory) : await openObjectStores(directory, stored, "refuse", null);
}

async function openObjectStores(
  directory: DataDirectory,
  stored: StoredPlace,
  ifUnmarked: IfUnmarked,
  openCache: OpenCache | null,
): Promise<NodeStores> {
  try {
    const place = await openPlace(stored.chunks, stored);
    try {
      return await ownStores(directory, place, stored, ifUnmarked, openCache);
    } catch (error) {
      await place.close();
      throw error;
    }
  } catch (error) {
    throw error instanceof NodeError ? new Error(`${stored.chunks}: ${error.message}`, { cause: error }) : error;
  }
}

async function ownStores(
  directory: DataDirectory,
  place: ObjectPlace,
  stored: StoredPlace,
  ifUnmarked: IfUnmarked,
  openCache: OpenCache | null,
): Promise<NodeStores> {
  const { chunks, cluster } = stored;
  const { ObjectChunkStores } = await import("./placement/object-chunk-stores.ts");
  const cache = (await openCache?.()) ?? null;
  const places = new TenantPlaces(place, directory.stores, cluster);
  const stores = new ObjectChunkStores(place, cache, places);
  stores.records = objectRecords(place, chunks, () => places.mainPresence.requireRecent());
  const owner = (await ownerOf(place)) ?? (ifUnmarked === "mark" ? await markOwner(place, cluster) : null);
  if (owner !== null || ifUnmarked !== "defer") requireOwnedBy(stored, owner);
  else if (place.nesting !== undefined) await requireFreeForStore(place.nesting);
  const unproven: UnprovenStore = {
    records: objectRecords(place, chunks),
    namesCluster: owner !== null,
    async adopt() {
      requireOwnedBy(stored, owner ?? (await markOwner(place, cluster)));
      await writePlace(directory.chunksPlace, stored);
    },
  };
  return Object.assign(stores, { cacheIndex: cache?.index, unproven: ifUnmarked === "defer" ? unproven : undefined });
}

/** `owner` is the cluster in the store's kiseki.json. @throws Error, one line */
function requireOwnedBy({ chunks, cluster }: StoredPlace, owner: string | null): void {
  if (owner === null) throw new Error(`${chunks}: the chunks are not there (no kiseki.json); check that this is the same store as before`);
  if (owner !== cluster) throw new Error(`${chunks}: belongs to another cluster (${owner}); use another prefix or namespace`);
}
