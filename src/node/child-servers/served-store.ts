/** Opens a node's chunks in one of its child processes. The node has already checked that the store is its own. */
import type { ChunkStores } from "../chunks/chunk-store.ts";
import { LocalChunkStores } from "../chunks/local/local-stores.ts";
import { openPlace } from "../chunks/open-place.ts";
import { TenantPlaces } from "../chunks/placement/tenant-places.ts";
import { DataDirectory } from "../datadir/data-directory.ts";
import type { ServerSettings } from "./messages.ts";

/** @throws Error, NodeError */
export async function openServedStore({ dataDir, store, descriptors }: ServerSettings): Promise<ChunkStores> {
  if (store.kind === "own disk") return new LocalChunkStores(new DataDirectory(dataDir, null, "+"), descriptors?.chunkFiles);
  if (store.kind === "shared") return new LocalChunkStores(new DataDirectory(dataDir, store.path, store.writer), descriptors?.chunkFiles);
  const { ObjectChunkStores } = await import("../chunks/objects/object-chunk-stores.ts");
  const place = await openPlace(store.place.chunks, store.place);
  return new ObjectChunkStores(place, null, new TenantPlaces(place, new DataDirectory(dataDir).stores));
}
