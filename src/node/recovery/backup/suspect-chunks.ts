/**
 * The chunks of a backup place that a new backup reads before it relies on them. Reading all would make each backup as slow as the first.
 * A chunk that was found corrupt has an empty file corrupt-chunks/TENANT/ID, until it is repaired or pruned.
 */
import { dirname } from "node:path";
import { discard } from "#common/discard.ts";
import { parseChunkName } from "#node/chunks/chunk-names.ts";
import { isSealedSize } from "#node/chunks/chunk-store.ts";
import { TRAILER_BYTES, trailerFits } from "#node/chunks/trailer.ts";
import { readFrom } from "./chunk-files.ts";
import { chunksDirectory, pointPath } from "./point.ts";
import type { BackupStore, StoredFile } from "./store.ts";

export const CORRUPT_CHUNKS = "corrupt-chunks";

export function markCorrupt(store: BackupStore, tenant: string, id: string): Promise<void> {
  return store.put(`${CORRUPT_CHUNKS}/${tenant}/${id}`, new Uint8Array());
}

/** When a backup was finished, by the store's clock. */
export async function finishedMs(store: BackupStore, point: string): Promise<number> {
  for await (const { name, modifiedMs } of store.entries(dirname(pointPath(point))))
    if (pointPath(point, name) === pointPath(point)) return modifiedMs;
  return 0;
}

/** A chunk is suspect if it is marked, has an impossible size, or was written at `sinceMs` or later. */
export async function suspectsOf(store: BackupStore, tenant: string, sinceMs: number): Promise<(id: string, file: StoredFile) => boolean> {
  const marked = new Set(await Array.fromAsync(store.files(`${CORRUPT_CHUNKS}/${tenant}`)));
  return (id, { bytes, modifiedMs }) => marked.has(id) || !isSealedSize(bytes - TRAILER_BYTES) || modifiedMs >= sinceMs;
}

/** Removes the marks of chunks that are intact or gone. */
export async function clearMarks(store: BackupStore): Promise<void> {
  for (const tenant of await store.directories(CORRUPT_CHUNKS)) {
    const read = readFrom({ store, directory: chunksDirectory(tenant) });
    for await (const id of store.files(`${CORRUPT_CHUNKS}/${tenant}`)) {
      if (parseChunkName(id) === null) continue;
      const stored = await read(id);
      // A mark that stays costs only a read.
      if (stored === null || trailerFits(stored)) await store.remove(`${CORRUPT_CHUNKS}/${tenant}/${id}`).catch(discard);
    }
  }
}
