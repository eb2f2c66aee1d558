/**
 * Moves the chunks of a node or a cluster to another store. Runs without the switch copy while the nodes serve. The switch copies the rest
 * while they are stopped, gives the claim to the new store, and closes the old one's. No chunk is deleted.
 * The metadata backup does leave the old store, where a later shred could not reach its wrapped keys.
 *
 * Unreferenced chunks move too: a mount outlasts the stop, and then commits the chunks that it has uploaded before it.
 *
 * Each run checks that no referenced chunk is missing. A cluster's switch uses the references of the last run before it, and newer chunks
 * move because it copies everything in the old store.
 *
 * A new store is refused if it has another installation's data, or is the old one under another address.
 *
 * A later run reads only the copies whose size, time or ETag has changed.
 */

import { existsSync, rmSync } from "node:fs";
import { join } from "node:path";
import { messageOf } from "#common/message-of.ts";
import { readCluster } from "#common/pki/cluster.ts";
import { handOver, keepingOwner, otherOwnerOf } from "#common/process/hand-over.ts";
import { requireOwner } from "#node/chunks/objects/owner-mark.ts";
import { readAccess } from "#node/chunks/placement/access-file.ts";
import { closeClaim, guestProblem, StoreClaim } from "#node/chunks/store-claim.ts";
import { RECORDS, type StoreRecords } from "#node/chunks/store-records.ts";
import { DataDirectory } from "#node/datadir/data-directory.ts";
import { MetadataObjects, unlessUnreadable } from "../backup/metadata-objects.ts";
import { lockFile } from "../lock-file.ts";
import { copyAndCheck } from "./checked-copy.ts";
import { ClusterSite, type MovedCluster } from "./cluster-site.ts";
import { CopyJournal, moveDirectory } from "./copy-journal.ts";
import { type CopyCounts, NOTHING_COPIED, type StoreCopy } from "./copy-store.ts";
import { PlacedTenants } from "./placed-tenants.ts";
import { openRawStore, type RawStore, type StoreAddress } from "./raw-store.ts";
import { openSingleSite } from "./single-site.ts";
import type { Site } from "./site.ts";
import { alreadyThere, isSameStore, requireReservation, reserve } from "./target-store.ts";

/** The record without which a store has no metadata backup: see metadata-objects.ts. */
const SITE = "site";

export interface MoveJob extends Pick<StoreCopy, "isSwitch" | "stop" | "onProgress" | "onCorruption"> {
  readonly dataDir: string;
  readonly cluster: MovedCluster | null;
  readonly to: StoreAddress;
  /** The copies of earlier runs are read again. */
  readonly verify: boolean;
}

export interface MoveReport extends Omit<CopyCounts, "chunksDone"> {
  readonly from: string;
  readonly to: string;
  /** The tenants that stay in their own stores. */
  readonly placedTenants: readonly string[];
  readonly switched: boolean;
}

/** Copies stay after a failure, and the next run resumes. @throws Error, one line; GrpcError, NodeError, and the reason of `stop` */
export async function moveChunks(job: MoveJob): Promise<MoveReport> {
  const { dataDir, cluster, to, isSwitch, stop } = job;
  const directory = new DataDirectory(dataDir);
  if (!existsSync(directory.database)) throw new Error(`${dataDir}: not a storage node's data directory`);
  using _lock = lockFile(`${moveDirectory(dataDir)}.lock`, `${dataDir}: another kiseki move-chunks is running; wait for it to end`);
  using _owner = keepingOwner(dataDir);
  await using site = await (cluster === null
    ? openSingleSite(directory, to, isSwitch)
    : ClusterSite.open({ ...cluster, directory, to, stop }));
  if (site.source.chunks === null && to.chunks === null) throw alreadyThere(dataDir);
  await using source = await openRawStore(site.source, dataDir);
  await using target = await openRawStore(to, dataDir);
  const {
    reservation,
    chunksDone: _,
    ...copied
  } = await (site.committed === null ? fill(job, site, source, target) : resume(site.committed, source, target));
  const switched = isSwitch && copied.damages === 0;
  if (switched) {
    stop.throwIfAborted();
    await site.commit(target, reservation);
    await closeSource(job, site, source, target);
    rmSync(moveDirectory(dataDir), { recursive: true, force: true });
  }
  return { from: source.name, to: target.name, ...copied, switched };
}

type Filled = CopyCounts & Pick<MoveReport, "placedTenants"> & { readonly reservation: string };

async function resume(reservation: string, source: RawStore, target: RawStore): Promise<Filled> {
  if (source.records !== null && target.records !== null && (await isSameStore(source.records, target.records)))
    throw new Error(`${target.name}: the cluster has switched stores; use the new cluster file, or repeat that switch with its --to`);
  return { ...NOTHING_COPIED, placedTenants: [], reservation };
}

async function fill(job: MoveJob, site: Site, source: RawStore, target: RawStore): Promise<Filled> {
  const { dataDir } = job;
  const { cluster, timeline } = site;
  const accessFile = new DataDirectory(dataDir).stores;
  await requireHeld(site, source);
  await using placed = new PlacedTenants(source, target, accessFile, cluster);
  // A tenant is placed before its first use.
  const all = [...new Set([...(await site.tenants()), ...(target.place === null ? [] : readAccess(accessFile).keys())])];
  const moving = await placed.sourcesOf(all);
  const applicant = { cluster, dataDir, timeline, tenants: [...moving.keys()], home: await timeline.home(), source: source.records };
  const reservation = await reserve(target, { ...applicant, command: "kiseki move-chunks --switch" });
  await placed.carry(all);
  using journal = new CopyJournal(dataDir, reservation);
  if (job.verify) journal.forgetCopies();
  const counts = await copyAndCheck({ ...job, site, source, target, placed, journal });
  // A store that was unmounted or replaced meanwhile has listed too little.
  if (job.isSwitch) await requireHeld(site, source);
  await requireReservation(target, reservation);
  if (job.isSwitch && counts.damages === 0) await copyMetadataBackup(source, target);
  if (job.isSwitch) await outdateMetadataBackups(new DataDirectory(dataDir), source, target, all);
  return { ...counts, reservation, placedTenants: all.filter((tenant) => !moving.has(tenant)) };
}

/** Keeps a recovery possible until the node has written its first backup to the new store. */
async function copyMetadataBackup({ records: from }: RawStore, { records: to }: RawStore): Promise<void> {
  if (from === null || to === null || (await to.has(SITE))) return;
  for (const name of await backupRecords(from)) {
    const content = await from.get(name);
    if (content !== null) await to.put(name, content);
  }
}

async function eraseMetadataBackup(records: StoreRecords): Promise<void> {
  const names = await backupRecords(records);
  // The lookup also tells a bucket's client whether there are versions to delete.
  for (const name of names) if (await records.has(name)) await records.delete(name);
  for (const name of names) if (name.startsWith("tenant-")) await records.eraseFormer?.(name, async () => undefined);
}

/** The names of the metadata backup's records. The site comes last, so a store that has it has the others. */
async function backupRecords(records: StoreRecords): Promise<string[]> {
  const names = await Promise.all(["tenant-", "copy-", `${SITE}-`].map((prefix) => records.names(prefix)));
  return [...names.flat(), SITE];
}

/**
 * An earlier store, or another tool's copy, has a metadata backup of an earlier time, whose chunks may be gone. Without its time, the node
 * does not report it as current, and replaces it first thing.
 */
async function outdateMetadataBackups(
  { pki }: DataDirectory,
  source: RawStore,
  target: RawStore,
  tenants: readonly string[],
): Promise<void> {
  if (target.records === null) return;
  const { key } = readCluster(pki).ca;
  const [from, to] = [source.records && new MetadataObjects(source.records, key), new MetadataObjects(target.records, key)];
  for (const tenant of tenants) {
    const there = await to.tenant(tenant).catch(unlessUnreadable);
    if (there !== null && !Bun.deepEquals(there, await from?.tenant(tenant).catch(unlessUnreadable)))
      await to.putTenant(tenant, { ...there, madeAtMs: 0 });
  }
}

/** Only a store's holder knows the names of its chunks, and may close it. */
async function requireHeld({ cluster, timeline, isAhead }: Site, { place, records }: RawStore): Promise<void> {
  if (place !== null) await requireOwner(place, cluster);
  if (records === null) return;
  if (await timeline.isGuest()) throw new Error(`the chunks cannot move while ${guestProblem(records.name)}`);
  if (isAhead) return;
  const standing = await new StoreClaim(records, timeline).standing();
  if (standing.kind === "guest") throw new Error(`the chunks cannot move while ${standing.problem}`);
  if (standing.kind === "foreign") throw new Error(`${standing.reason}; ${standing.remedy ?? "recover the metadata first"}`);
}

async function closeSource({ to, dataDir, onCorruption }: MoveJob, site: Site, source: RawStore, target: RawStore): Promise<void> {
  if (source.records === null) return;
  const reason = `was replaced by ${target.name}${to.access.endpoint === undefined ? "" : ` at ${to.access.endpoint}`}`;
  try {
    await closeClaim(source.records, await site.timeline.home(), { reason, remedy: site.remedy });
    if (source.place === null) handOver(join(source.name, RECORDS), otherOwnerOf(dataDir), "all");
  } catch (error) {
    // The switch is in force, and a full or read-only store is a reason to move.
    onCorruption(`warning: ${source.name} could not be marked as replaced (${messageOf(error)}); start no node on it again`);
  }
  try {
    await eraseMetadataBackup(source.records);
  } catch (error) {
    onCorruption(`warning: ${source.name} may keep the tenants' wrapped keys (${messageOf(error)}); empty it before you shred a tenant`);
  }
}
