/** Reserves the store that a move or a restore fills. Its claim is closed meanwhile, so that no node serves an incomplete copy. */

import { createFor, otherOwnerOf } from "#common/process/hand-over.ts";
import { directoryPlace } from "#node/chunks/nesting/place.ts";
import { requireOutsideBackupAreas } from "#node/chunks/nesting/rules.ts";
import { markOwner, ownerOf } from "#node/chunks/objects/owner-mark.ts";
import { tokenName } from "#node/chunks/placement/record.ts";
import { SharedDirectory } from "#node/chunks/shared-directory.ts";
import { closeClaim, readClaim, termName } from "#node/chunks/store-claim.ts";
import type { StoreRecords } from "#node/chunks/store-records.ts";
import type { Timeline } from "#node/datadir/timeline.ts";
import type { RawStore } from "./raw-store.ts";

export interface Applicant {
  readonly cluster: string;
  readonly dataDir: string;
  /** The tenants whose chunks go to the store. */
  readonly tenants: readonly string[];
  /** An id that is the same in each run of this move or restore, and in no other metadata's. */
  readonly home: string;
  /** A store that this metadata has claimed before, or a copy of one, may be used again. */
  readonly timeline: Timeline;
  /** The store that is in use; null for the data directory or a backup. */
  readonly source: StoreRecords | null;
  /** The command that finishes the copy. */
  readonly command: string;
}

/** The data directory needs no claim. */
const OWN_DISK = "own-disk";

/** The id of the store's reservation, if it has one. */
export async function reservationOf({ records }: RawStore): Promise<string | undefined> {
  if (records === null) return OWN_DISK;
  const claim = await readClaim(records);
  return claim === "corrupt" ? undefined : claim?.closed?.reservation;
}

/** @throws Error, one line */
export async function requireReservation(target: RawStore, reservation: string): Promise<void> {
  if ((await reservationOf(target)) !== reservation)
    throw new Error(`${target.name}: was replaced or taken during the copy; check the store, and run the same command again`);
}

/** @returns the id of the reservation, which stays the same from run to run @throws Error, one line; NodeError */
export async function reserve(target: RawStore, applicant: Applicant): Promise<string> {
  const { records, place, name } = target;
  const { cluster, home, source } = applicant;
  if (records === null) return OWN_DISK;
  // Another tool's copy of a store has its marks already, so it does not count as new.
  const nesting = place === null ? directoryPlace(name) : place.nesting;
  if (nesting !== undefined) await requireOutsideBackupAreas(nesting);
  if (place === null) {
    await new SharedDirectory(name, cluster).requireFree();
    createFor(name, otherOwnerOf(applicant.dataDir));
  }
  const taken = new Error(`${name}: is in use for other data; give an empty prefix, namespace or directory`);
  if (!(await isFree(target, records, applicant))) throw taken;
  const earlier = await reservationOf(target);
  if (earlier !== undefined) return earlier;
  if (source !== null && (await isSameStore(source, records))) throw alreadyThere(name);
  if (place === null) new SharedDirectory(name, cluster).mark();
  else if (((await ownerOf(place)) ?? (await markOwner(place, cluster))) !== cluster) throw taken;
  const reservation = crypto.randomUUID();
  await closeClaim(records, home, { reason: "holds an unfinished copy", remedy: `finish it with ${applicant.command}`, reservation });
  return reservation;
}

export function alreadyThere(name: string): Error {
  return new Error(`${name}: is the store that has the chunks now; give another --to`);
}

async function isFree({ place }: RawStore, records: StoreRecords, { cluster, tenants, home, timeline }: Applicant): Promise<boolean> {
  if (place === null) {
    if ((await records.names("cluster-")).some((mark) => mark !== `cluster-${cluster}`)) return false;
  } else {
    if (((await ownerOf(place)) ?? cluster) !== cluster) return false;
    // The store of a placed tenant has no claim.
    for (const tenant of tenants) if ((await place.mark(tokenName(tenant))) !== null) return false;
  }
  const claim = await readClaim(records);
  if (claim === "corrupt" || (await records.has(termName(((await timeline.term()) ?? 0) + 1)))) return false;
  if (claim === null) return !(await records.wasUsedUnclaimed());
  if (claim.closed !== undefined) return claim.home === home;
  // Any step of the run, because a running node is ahead of this process.
  return (await timeline.contains({ ...claim.position, count: 0 })) && claim.home === (await timeline.home());
}

/** Two addresses can lead to one store, and one name to two. */
export async function isSameStore(source: StoreRecords, target: StoreRecords): Promise<boolean> {
  const probe = `probe-${crypto.randomUUID()}`;
  await target.create(probe, Buffer.from(probe));
  return await source.has(probe).finally(() => target.delete(probe));
}
