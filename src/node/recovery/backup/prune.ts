/** Deletes old and unfinished backups, and the chunks that only they needed. */

import { parseChunkName } from "#node/chunks/chunk-names.ts";
import { BATCH_CHUNKS_MAX } from "#node/chunks/chunk-store.ts";
import { PART_NAME_PATTERN } from "#node/chunks/nesting/rules.ts";
import { ChunkIdSet } from "#node/metadata/tables/chunk-id-set.ts";
import { removeUnlessHeld } from "./held-point.ts";
import { sparedPoints } from "./last-intact.ts";
import { chunksDirectory, hasIntactIds, type Point, readIds, readPoints, removePoint } from "./point.ts";
import type { BackupStore } from "./store.ts";

export interface Pruning {
  /** The number of remaining backups, including the new one. */
  readonly kept: number;
  /** The names of the deleted backups, oldest first. */
  readonly pruned: readonly string[];
  /** The names of the deleted leftovers of interrupted backups. */
  readonly prunedUnfinished: readonly string[];
}

/** `own`, the new backup, stays even if a wrong clock makes it look old. After a failure, `warn` gets the names of the deleted backups. */
export async function prune(store: BackupStore, keep: number, own: string, warn: (line: string) => void): Promise<Pruning> {
  const { points, broken } = await readPoints(store);
  // Without the lock, an unfinished backup may be a running one.
  await store.confirmLock?.();
  const spared = sparedPoints(points, own);
  const old = [...points.keys()].slice(0, -keep).filter((name) => !spared.has(name) && name !== own);
  const pruned: string[] = [];
  try {
    for (const name of broken) await removePoint(store, name);
    for (const name of old) {
      // A restore also reads the revocations of all later backups.
      if (!(await removeUnlessHeld(store, name))) break;
      points.delete(name);
      pruned.push(name);
    }
    if (broken.length > 0 || pruned.length > 0) await sweep(store, points);
  } catch (error) {
    for (const name of pruned) warn(`deleted backup ${name}`);
    throw error;
  }
  return { kept: points.size, pruned, prunedUnfinished: broken };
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
