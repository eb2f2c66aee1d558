/** Restores a backup into a new data directory, or only verifies it. */

import { existsSync, mkdirSync, readdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { basename, join, relative } from "node:path";
import { codeOf } from "#common/code-of.ts";
import { messageOf } from "#common/message-of.ts";
import { installCa, revokeRecorded } from "#common/pki/change-ca.ts";
import { listTenants } from "#common/pki/cluster.ts";
import { keepingOwner } from "#common/process/hand-over.ts";
import { addSums } from "#common/sqlite/database-files.ts";
import { removeSums } from "#common/sqlite/page-sums.ts";
import { directoryPlace } from "#node/chunks/nesting/place.ts";
import { requireOutsideBackups } from "#node/chunks/nesting/rules.ts";
import { DataDirectory } from "#node/datadir/data-directory.ts";
import { isReadableFormat, newerFormatError } from "#node/datadir/data-format.ts";
import { overwriteFile } from "#node/datadir/overwrite-file.ts";
import { TenantChunkIds } from "#node/metadata/tables/chunk-id-set.ts";
import { copyChunks } from "../copy-chunks.ts";
import { moveDirectory } from "../move/copy-journal.ts";
import { chooseCa } from "./choose-ca.ts";
import { openFilesTarget, readFrom } from "./chunk-files.ts";
import { DirectoryStore } from "./directory-store.ts";
import { holdPoint, requirePoint } from "./held-point.ts";
import { keepShreds, requireRevivable } from "./keep-shreds.ts";
import { chunksDirectory, idsPath, type Point, pointPath, readIds, readPoints, sha256 } from "./point.ts";
import { type ObjectStoreAddress, openRestoredStore, type RestoredStore } from "./restore-to-store.ts";
import { laterBackups, mergeRevocations, type RevocationReport, type RevocationSource } from "./revocations.ts";
import { keepOnlyTenant, readChunksOfShard, type Selected, type Selection, select, withoutTenants } from "./selection.ts";
import { readBackupCa, readLaterStates, requireOneCluster, type SiteState } from "./site-state.ts";
import type { BackupStore } from "./store.ts";
import { markCorrupt } from "./suspect-chunks.ts";

export interface RestoreJob {
  readonly store: BackupStore;
  /** The directory to restore into, or null to verify everything and write nothing. */
  readonly dataDir: string | null;
  /** The object store for the chunks. If it is absent, the chunks go into `dataDir`. */
  readonly chunkStore?: ObjectStoreAddress | undefined;
  /** The name of a backup; null: the newest. */
  readonly point: string | null;
  /** The part to restore; if it is absent, everything. A namespace needs `dataDir`. */
  readonly selection?: Selection | undefined;
  /** Merged into the restored directory, with those of all later backups. */
  readonly revocations?: readonly RevocationSource[];
  /** The CA and the shreds of the sources in `revocations`. */
  readonly states?: readonly SiteState[];
  /** The source of --ca. The restored directory gets its CA, or the restore fails. */
  readonly ca?: SiteState | undefined;
  /** The tenants that are restored even if they were shredded after the backup. */
  readonly revived?: readonly string[];
  readonly stop: AbortSignal;
  readonly onProgress: (progress: { readonly chunks: number; readonly chunksDone: number; readonly bytes: number }) => void;
  readonly onCorruption: (line: string) => void;
}

/** Who has access to the restored directory. */
export interface AccessReport extends RevocationReport {
  /** The tenants that were shredded after the backup, and stay shredded. */
  readonly shreddedSince: readonly string[];
  /** The source of a later CA than the backup's, if the directory has got one. */
  readonly caFrom?: string;
  /** Present if the restore has created a new CA: the tenants whose credentials need a new certificate. */
  readonly tenantsToRenew?: readonly string[];
}

export interface RestoreReport {
  readonly name: string;
  readonly namespaces: number;
  readonly chunks: number;
  readonly damages: number;
  readonly madeAt: string;
  /** The report on revocations, which is absent when nothing was written. */
  readonly revocations?: AccessReport;
}

/** Restored data stays after a failure, and the next run resumes. @throws Error, one line; system errors */
export async function restoreBackup(job: RestoreJob): Promise<RestoreReport> {
  const { points } = await readPoints(job.store);
  if (points.size === 0) throw new Error("the backup location has no finished backup");
  const directory = job.dataDir === null ? null : new DataDirectory(job.dataDir);
  if (directory !== null) await requireOutsideBackups(directoryPlace(directory.path));
  const [name, whole] = choose(points, directory === null ? job.point : begunIn(directory, points, job.point, partOf(job)));
  await using _held = await holdPoint(job.store, name, job.onCorruption);
  return await restorePoint(job, points, [name, whole], directory).catch(async (error: unknown) => {
    // A pruned backup looks like a corrupt one.
    if (isMissingFile(error)) await requirePoint(job.store, name);
    throw error;
  });
}

function isMissingFile(error: unknown): boolean {
  return ["ENOENT", "not_found"].includes(codeOf(error));
}

/** "TENANT/NAMESPACE", "TENANT", or "" for everything. */
function partOf({ selection }: RestoreJob): string {
  return [selection?.tenant, selection?.namespace].filter(Boolean).join("/");
}

async function restorePoint(
  job: RestoreJob,
  points: ReadonlyMap<string, Point>,
  [name, whole]: [string, Point],
  directory: DataDirectory | null,
): Promise<RestoreReport> {
  const { selection } = job;
  const part = partOf(job);
  const selected = selection === undefined ? whole : await select(job.store, name, whole, selection);
  if (directory === null) return await put(job, name, selected, null);
  const { store, revocations: given = [], states = [], ca: caSource = null, revived = [], onCorruption: warn } = job;
  const named = caSource === null ? states : [...states, caSource];
  requireOneCluster(whole.cluster, named);
  const later = [...points].filter(([other]) => other > name);
  const known = [...named, ...(await readLaterStates(store, later, warn))];
  const { ca, isNew, ...origin } = await chooseCa(await readBackupCa(store, name, whole), known, caSource);
  requireRevivable(revived, selected.tenants);
  const shredded = new Set(known.flatMap((state) => state.shredded)).difference(new Set(revived));
  if (selection !== undefined && shredded.has(selection.tenant))
    throw new Error(`tenant ${selection.tenant} was shredded; to restore it all the same, add --revive-shredded ${selection.tenant}`);
  const point = withoutTenants(selected, shredded);
  mkdirSync(directory.path, { recursive: true, mode: 0o700 });
  using _owner = keepingOwner(directory.path, "all");
  if (![name, ""].includes(readBegun(directory).begun)) discardBegun(directory);
  writeFileSync(directory.restoring, part === "" ? name : `${name}\n${part}`);
  // An interrupted run may have had another store or CA, and may have shredded other tenants.
  for (const path of [directory.chunksPlace, directory.pki, `${directory.database}-wal`]) rmSync(path, { recursive: true, force: true });
  await using chunkStore = job.chunkStore && (await openRestoredStore(job.chunkStore, directory, point));
  const databases = point.files.filter(({ path }) => path.endsWith(".db")).map(({ path }) => join(directory.path, path));
  // An interrupted run may have changed a database that is now written again.
  for (const database of databases) removeSums(database);
  const report = await put(job, name, point, directory, chunkStore);
  // Before the directory can be served.
  if (selection !== undefined) keepOnlyTenant(directory, selection.tenant);
  for (const database of databases) await addSums(database);
  // A backup has no empty directories.
  mkdirSync(join(directory.pki, "tenants"), { recursive: true, mode: 0o700 });
  installCa(directory.pki, ca);
  const shreddedSince = keepShreds(directory, shredded, revived);
  const merged = await mergeRevocations(directory, given, laterBackups(store, later, warn));
  const revocations = { ...merged, shreddedSince, ...(isNew ? retireFormerCa(directory) : origin) };
  await chunkStore?.finish();
  rmSync(directory.restoring);
  return { ...report, revocations };
}

/** A new CA accepts no earlier certificate. */
function retireFormerCa({ pki }: DataDirectory): Pick<AccessReport, "accepted" | "tenantsToRenew"> {
  revokeRecorded(pki);
  return { accepted: [], tenantsToRenew: listTenants(pki).flatMap(({ tenant, shredded }) => (shredded === undefined ? tenant : [])) };
}

function choose(points: ReadonlyMap<string, Point>, wanted: string | null): [string, Point] {
  const name = wanted ?? [...points.keys()].at(-1) ?? "";
  const point = points.get(name);
  if (point === undefined) throw new Error(`there is no backup ${name}; available: ${[...points.keys()].join(", ")}`);
  if (point.dataFormat !== undefined && !isReadableFormat(point.dataFormat)) throw newerFormatError(`backup ${name}`, point.dataFormat);
  return [name, point];
}

/** The backup and the part of it that an interrupted restore has begun; empty if there is none. */
function readBegun({ restoring }: DataDirectory): { begun: string; begunPart: string } {
  const [begun = "", begunPart = ""] = existsSync(restoring) ? readFileSync(restoring, "utf8").split("\n") : [];
  return { begun, begunPart };
}

/** Deletes the files of another backup. Those that entitle the directory to its half-filled chunk store stay. */
function discardBegun({ path, database, restoring, timeline }: DataDirectory): void {
  const spared = [restoring, timeline, moveDirectory(path), join(path, "lost+found")];
  // Wrapped keys must not outlive a later shred.
  if (existsSync(database)) overwriteFile(database);
  for (const name of readdirSync(path)) if (!spared.includes(join(path, name))) rmSync(join(path, name), { recursive: true });
}

/** The directory must be new or empty. After an interrupted restore, returns the backup to resume, unless that was pruned since. */
function begunIn(directory: DataDirectory, points: ReadonlyMap<string, Point>, wanted: string | null, part: string): string | null {
  if (existsSync(directory.restoring)) {
    const { begun, begunPart } = readBegun(directory);
    if (begun !== "" && !points.has(begun)) {
      if (wanted !== null) return wanted;
      throw new Error(
        `${directory.path}: holds an unfinished restore of ${begun}, which --from does not have; if it was pruned, choose another with --backup NAME (see --list)`,
      );
    }
    const what = begunPart === "" ? begun : `${begunPart} from ${begun}`;
    if ((wanted !== null && wanted !== begun) || (begun !== "" && part !== begunPart))
      throw new Error(`${directory.path}: holds an unfinished restore of ${what}; finish it, or empty the directory`);
    return begun === "" ? wanted : begun;
  }
  if (existsSync(directory.path) && readdirSync(directory.path).some((name) => name !== "lost+found")) {
    throw new Error(`${directory.path}: not empty; restore into a new or empty directory`);
  }
  return wanted;
}

async function put(
  job: RestoreJob,
  name: string,
  point: Selected,
  directory: DataDirectory | null,
  chunkStore?: RestoredStore,
): Promise<RestoreReport> {
  const target = directory && new DirectoryStore(directory.path);
  const { store, stop, onCorruption } = job;
  let corruptions = point.damages;
  const corruption = (line: string): void => {
    corruptions++;
    onCorruption(line);
  };
  let canMark = true;
  const cannotMark = (error: unknown): void => {
    if (canMark) onCorruption(`warning: corrupt chunks cannot be marked for repair (${messageOf(error)}); give the next backup --verify`);
    canMark = false;
  };
  using needed = new TenantChunkIds();
  const { shard } = point;
  // A backup lists the chunks of whole tenants, so a namespace's come from its shard.
  await putFiles(store, name, { ...point, files: point.files.filter(({ path }) => path === shard) }, target);
  for (const tenant of point.tenants) {
    if (shard !== undefined && directory !== null) await readChunksOfShard(directory, shard, needed.of(tenant), corruption);
    else await readIds(store, name, tenant, needed.of(tenant));
  }
  const chunks = needed.total;
  const progress = { chunks, chunksDone: 0, bytes: 0 };
  for (const [tenant, ids] of needed) {
    const files = target && { store: target, directory: relative("/", new DataDirectory("/").chunks(tenant)) };
    using to = await (chunkStore?.openTarget(tenant, stop) ?? (files && openFilesTarget(files)));
    const onChunk = (bytes: number): void => {
      progress.chunksDone++;
      progress.bytes += bytes;
      job.onProgress(progress);
    };
    await copyChunks({
      from: readFrom({ store, directory: chunksDirectory(tenant) }),
      to,
      ids,
      stop,
      onChunk,
      onFault: async (id, fault) => {
        await requirePoint(store, name);
        corruption(`tenant ${tenant}: chunk ${id} ${fault}`);
        if (canMark) await markCorrupt(store, tenant, id).catch(cannotMark);
      },
    });
  }
  await putFiles(store, name, { ...point, files: point.files.filter(({ path }) => path !== shard) }, target);
  return { name, namespaces: point.namespaces, chunks, damages: corruptions, madeAt: point.madeAt };
}

/** node.db comes last, because it marks the directory as a node's. */
async function putFiles(store: BackupStore, name: string, point: Point, target: DirectoryStore | null): Promise<void> {
  const directory = new DataDirectory("");
  const isLast = (path: string): boolean => path === basename(directory.database);
  const files = point.files.toSorted((a, b) => Number(isLast(a.path)) - Number(isLast(b.path)));
  for (const { path, sha256: expected } of files) {
    const from = pointPath(name, path);
    // The lists of chunk ids are only verified.
    const to = point.tenants.some((tenant) => path === idsPath(tenant)) ? null : target;
    if (isLast(path)) await target?.put(basename(directory.restored), new Uint8Array());
    await to?.write(path, store.read(from));
    const written = to?.read(path) ?? store.read(from);
    if ((await sha256(written)) !== expected) throw new Error(`${from}: corrupt in the backup; restore an earlier backup (see --list)`);
  }
}
