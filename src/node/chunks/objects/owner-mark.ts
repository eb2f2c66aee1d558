/** The object kiseki.json, which names the cluster that a main store belongs to. Calls throw NodeError. */

import { NodeError } from "#common/protocol/errors.ts";
import { requireFreeForStore } from "../nesting/rules.ts";
import { MARK_NAME, type ObjectPlace } from "./object-place.ts";
import { MARK_WITH_CLAIMS } from "./object-records.ts";

/** The cluster that owns the place, or null if none does. */
export async function ownerOf(place: ObjectPlace): Promise<string | null> {
  const text = await place.mark();
  if (text === null) return null;
  const cluster = /"cluster": "([^"]+)"/.exec(text)?.[1];
  if (cluster === undefined) throw new NodeError("io", `the object ${MARK_NAME} in the store was not written by kiseki`);
  return cluster;
}

/** Gives the place to the cluster, unless another was first. @returns its owner @throws CommandError inside a backup */
export async function markOwner(place: ObjectPlace, cluster: string): Promise<string | null> {
  if (place.nesting !== undefined) await requireFreeForStore(place.nesting);
  await place.setMark(`${JSON.stringify({ cluster, [MARK_WITH_CLAIMS]: true }, null, 2)}\n`);
  return await ownerOf(place);
}

export async function requireOwner(place: ObjectPlace, cluster: string): Promise<void> {
  if ((await ownerOf(place)) === cluster) return;
  throw new NodeError("io", `the object store has no ${MARK_NAME} of this cluster any more; check that it is the same store as before`);
}
