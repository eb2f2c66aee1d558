/** Deletes old and unfinished backups, and the chunks that only they needed. */

import { parseChunkName } from "#node/chunks/chunk-names.ts";
import { BATCH_CHUNKS_MAX } from "#node/chunks/chunk-store.ts";
import { PART_NAME_PATTERN } from "#node/chunks/nesting/rules.ts";
import { ChunkIdSet } from "#node/metadata/tables/chunk-id-set.ts";
import { removeUnlessHeld } from "./held-point.ts";
import { sparedPoints } from "./last-intact.ts";
import { chunksDirectory, hasIntactIds, type Point, readIds, readPoints, removePoint } from "./point.ts";
import type { BackupStore } from "./store.ts";

/** `own`, the new backup, stays even if a wrong clock makes it look old. @returns the number of remaining backups */
export async function prune(store: BackupStore, keep: number, own: string): Promise<number> {
  const { points, broken } = await readPoints(store);
  // Without the lock, an unfinished backup may be a running one.
  await store.confirmLock?.();
  const spared = sparedPoints(points, own);
  const old = [...points.keys()].slice(0, -keep).filter((name) => !spared.has(name) && name !== own);
  const countBefore = points.size;
  for (const name of broken) await removePoint(store, name);
  for (const name of old) {
    // A restore also reads the revocations of all later backups.
    if (!(await removeUnlessHeld(store, name))) break;
    points.delete(name);
  }
  if (broken.length > 0 || points.size < countBefore) await sweep(store, points);
  return points.size;
}

async function sweep(store: BackupStore, points: ReadonlyMap<string, Point>): Promise<void> {
  for (const tenant of await store.directories("chunks")) {
    using needed = new ChunkIdSet();
    for (const [name, point] of points) {
      if (!point.tenants.includes(tenant)) continue;
      // Without an intact list, no chunk is known to be unneeded.
      if (!(await hasIntactIds(store, name, point, tenant))) return;
      await readIds(store, name, tenant, needed);
    }
    for (const part of await store.directories(chunksDirectory(tenant)))
      if (PART_NAME_PATTERN.test(part)) await sweepPart(store, `${chunksDirectory(tenant)}/${part}`, needed);
  }
}

async function sweepPart(store: BackupStore, directory: string, needed: ChunkIdSet): Promise<void> {
  const batch: string[] = [];
  for await (const file of store.files(directory)) {
    const id = parseChunkName(file)?.id;
    if (id === undefined || needed.has(Uint8Array.fromHex(id))) continue;
    if (store.removeChunks === undefined) await store.remove(`${directory}/${file}`);
    else if (batch.push(file) === BATCH_CHUNKS_MAX) await store.removeChunks(directory, batch.splice(0));
  }
  if (batch.length > 0) await store.removeChunks?.(directory, batch);
}
