/**
 * Keeps stores and backups out of each other's places, because each deletes the files that it does not know. The rules go by what a place
 * holds, since many paths and addresses can lead to it.
 *
 * A backup refuses to run while a store or another backup lies where it deletes. It can always see that, so this rule protects the data.
 * The other rules refuse a bad place early. They look at the places above, as far as the credentials allow, and keep a harmless nesting
 * that is in use already.
 *
 * Object stores may be nested in each other, because a store deletes only keys of one depth. Ceph pools hold no backups.
 */
import { basename } from "node:path";
import { type CommandError, usageError } from "#common/process/failure.ts";
import type { Place, StoreKind } from "./place.ts";

/** The name of a backup in points/, which is its time. */
export const POINT_NAME_PATTERN = /^\d{4}-\d\d-\d\dT\d\d-\d\d-\d\d\.\d{3}Z$/;
/** A directory of chunks, named by their first two digits. */
export const PART_NAME_PATTERN = /^[0-9a-f]{2}$/;

/** The subdirectories in which a backup creates and deletes files; src/node/recovery/backup/point.ts has the layout. */
export const BACKUP_AREAS: Readonly<Record<Place["kind"], readonly string[]>> = {
  directory: ["points", "chunks", "corrupt-chunks", "tmp", "work"],
  prefix: ["points", "chunks", "corrupt-chunks", "locks", "notices"],
};

export function badPlace({ name }: Place, reason: string): CommandError {
  return usageError(`${name}: ${reason}`);
}

function inside(place: Place, outer: Place, holder: StoreKind | "backup"): CommandError {
  const what = holder === "backup" ? `backup ${outer.kind}` : holder;
  return badPlace(place, `inside the ${what} ${outer.name}; give a ${place.kind} outside it`);
}

export async function holdsBackups(place: Place): Promise<boolean> {
  return (await place.child("points").children()).some((name) => POINT_NAME_PATTERN.test(name));
}

/** Credentials may be limited to their own prefix. */
function unlessDenied<T>(place: Place, look: Promise<T>): Promise<T | null> {
  return look.catch((error: unknown) => (place.isDenial(error) ? null : Promise.reject(error)));
}

function* upwardsFrom(first: Place | null): Generator<Place> {
  for (let place = first; place !== null; place = place.parent()) yield place;
}

/** Refuses a place in which a backup deletes files. @throws CommandError, and the place's errors */
export async function requireOutsideBackupAreas(place: Place): Promise<void> {
  for (const area of upwardsFrom(place)) {
    const outer = BACKUP_AREAS[area.kind].includes(basename(area.name)) ? area.parent() : null;
    if (outer !== null && (await unlessDenied(outer, holdsBackups(outer)))) throw inside(place, outer, "backup");
  }
}

/** Refuses a backup's place, and any place below it. @throws CommandError, and the place's errors */
export async function requireOutsideBackups(place: Place): Promise<void> {
  for (const outer of upwardsFrom(place)) if (await unlessDenied(outer, holdsBackups(outer))) throw inside(place, outer, "backup");
}

/** Call before a chunk store first uses the place. @throws CommandError, and the place's errors */
export async function requireFreeForStore(place: Place): Promise<void> {
  await requireOutsideBackups(place);
  if (place.kind === "prefix") return;
  // A shared directory deletes a shredded tenant's subdirectory with all that it holds.
  for (const outer of upwardsFrom(place.parent())) if ((await outer.store()) === "chunk store") throw inside(place, outer, "chunk store");
}

/** Call before a backup writes, and again before it prunes. @throws CommandError, and the place's errors */
export async function requireFreeForBackup(place: Place): Promise<void> {
  // An object store deletes none of a backup's keys, so backups that an earlier release has put there continue.
  if (place.kind === "directory" || !(await holdsBackups(place))) {
    for (const outer of upwardsFrom(place)) {
      const store = await unlessDenied(outer, outer.store());
      if (store !== null) throw inside(place, outer, store);
    }
  }
  await requireOutsideBackupAreas(place);
  for (const name of BACKUP_AREAS[place.kind]) {
    const area = place.child(name);
    const found = await findHolder(area, [name]);
    if (found !== null) throw badPlace(place, `backups delete files in ${area.name}, which holds ${found}; give another ${place.kind}`);
  }
}

/** Describes the first store or backup at or below `place`, which lies at `path` in a backup's place. */
async function findHolder(place: Place, path: readonly string[]): Promise<string | null> {
  const [store, children] = await Promise.all([place.store(), place.children()]);
  if (store !== null) return `the ${store} ${place.name}`;
  if (children.includes("points") && (await holdsBackups(place))) return `the backups of ${place.name}`;
  for (const name of children) {
    const found = isOwnContent(path, name) ? null : await findHolder(place.child(name), [...path, name]);
    if (found !== null) return found;
  }
  return null;
}

/** The search skips a backup's points and its directories of chunks, which are many and large. */
function isOwnContent([area, ...below]: readonly string[], name: string): boolean {
  if (area === "chunks") return below.length === 1 && PART_NAME_PATTERN.test(name);
  return area === "points" && below.length === 0 && POINT_NAME_PATTERN.test(name);
}
