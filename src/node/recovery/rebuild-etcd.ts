/**
 * `kiseki cluster recover`: replaces the cluster's keys in etcd by the metadata on surviving node disks, or by the metadata backup in the chunk store. It
 * changes neither of them, so it can be repeated. The cluster comes back as a guest of its store (../chunks/store-claim.ts), under a new instance id,
 * which makes earlier mounts and node disks unusable.
 */

import { forEachConcurrently } from "#common/async/concurrently.ts";
import { pollUntil } from "#common/async/poll.ts";
import { parseChunksPlace } from "#common/config/chunks-place.ts";
import { messageOf } from "#common/message-of.ts";
import { readCluster } from "#common/pki/cluster.ts";
import { INSTANCE_ID_BYTES } from "#common/protocol/limits.ts";
import { isLaterCa } from "#common/transport/tls/replaced-ca.ts";
import { LocalChunkStores } from "#node/chunks/local/local-stores.ts";
import { type ChunkStoreOptions, openStoredChunks } from "#node/chunks/open-stores.ts";
import { writePlace } from "#node/chunks/place-file.ts";
import { readClaim } from "#node/chunks/store-claim.ts";
import type { StoreRecords } from "#node/chunks/store-records.ts";
import { type ClusterFile, etcdOf, prefixOf } from "#node/cluster/cluster-file.ts";
import type { EtcdClient } from "#node/cluster/etcd/client.ts";
import { endOfPrefix } from "#node/cluster/etcd/messages.ts";
import { deleteRecords, downloadGrants } from "#node/cluster/grants/transfer-grants.ts";
import { Key } from "#node/cluster/layout/key-layout.ts";
import { OtherCa, readRecordedCa } from "#node/cluster/membership/cluster-ca.ts";
import { EtcdTimeline } from "#node/cluster/witness/etcd-timeline.ts";
import { DataDirectory } from "#node/datadir/data-directory.ts";
import { timeOf } from "#node/datadir/timeline.ts";
import { keepShreds } from "./backup/keep-shreds.ts";
import { MetadataObjects } from "./backup/metadata-objects.ts";
import { buildDirectory, type RestoredMetadata, restoreMetadata } from "./backup/restore-metadata.ts";
import { openRecords } from "./cluster-store.ts";
import type { ImportedChunks } from "./import-chunks.ts";
import { type ImportJob, importDirectory } from "./import-directory.ts";
import { mergeDisks, type NodeDisk, readDisks } from "./merge-disks.ts";

/** A running node's disk follows the claim within seconds. One that is further behind was down before the cluster was. */
const DISK_LAG_MAX_MS = 60_000;
/** A restored etcd shows the nodes of its snapshot until their leases expire: a lease, and this much for its election. */
const LEASE_SLACK_MS = 5_000;
const LEASE_POLL_MS = 100;
const LOOKUPS_AT_ONCE = 32;

export interface RecoverJob extends Pick<ImportJob, "file" | "node" | "dataDir" | "stop" | "onProgress" | "onCorruption"> {
  readonly chunks: ChunkStoreOptions;
  /** Data directories of stopped nodes; none: the metadata backup is used. */
  readonly from: readonly string[];
  /** Proceeds even if that loses data or seems unnecessary. */
  readonly force: boolean;
}

export interface RecoverReport {
  readonly file: ClusterFile;
  readonly tenants: number;
  readonly namespaces: number;
  readonly chunks: number;
  /** Chunks that the metadata refers to and the store lacks. */
  readonly missingChunks: number;
  /** Namespaces that came back empty, as <tenant>/<namespace>. */
  readonly missingNamespaces: readonly string[];
  /** The restored backups. The list is empty for a recovery from disks. */
  readonly backups: RestoredMetadata["tenants"];
}

/** @throws Error, one line; GrpcError, NodeError */
export async function recoverCluster(job: RecoverJob): Promise<RecoverReport> {
  const { node, stop, force } = job;
  const file = { ...job.file, instance: crypto.getRandomValues(new Uint8Array(INSTANCE_ID_BYTES)).toHex() };
  const directory = new DataDirectory(job.dataDir);
  const sources = job.from.map((path) => new DataDirectory(path));
  const disks = readDisks(sources, file.cluster);
  using etcd = etcdOf(file);
  await requireStopped(file, etcd);
  // A recovery deletes the record in etcd, so an old cluster file would bring its CA back.
  for (const cert of [(await readRecordedCa(etcd, file)).cert, ...sources.map(({ pki }) => readCluster(pki).ca.cert)])
    if (cert !== null && isLaterCa(cert, file.ca.cert)) throw new OtherCa(cert, file.ca.cert);
  await using store = await openRecords(file.chunks, job.chunks);
  const timeline = new EtcdTimeline(etcd, file, node, null);
  if (!force) await requireOpen(store.records);
  if (!force) await requireUsefulDisks(disks, timeline, store.records);
  return await buildDirectory(directory, async () => {
    const backups = disks.length > 0 ? [] : (await restoreMetadata(store.records, file, directory, stop)).tenants;
    const missingNamespaces = await mergeDisks(disks, directory, stop);
    if (missingNamespaces.length > 0 && !force)
      throw new Error(
        `no disk has namespace ${missingNamespaces.join(", ")}; add the other nodes' disks with --from, or give --force to lose it`,
      );
    const { place: _, cacheMaxBytes: __, ...access } = job.chunks;
    if (parseChunksPlace(file.chunks) !== null)
      await writePlace(directory.chunksPlace, { ...access, chunks: file.chunks, cluster: file.cluster });
    for (const tenant of keepShreds(directory, await findShreds(job, etcd, store.records)))
      job.onCorruption(`tenant ${tenant} stays shredded, although the recovered metadata is older than its shred`);
    const prefix = prefixOf(file);
    // The grants in etcd may be newer than the backup or the disks.
    await downloadGrants(etcd, prefix, directory.pki);
    await deleteRecords(etcd, prefix);
    await etcd.txn([], [{ remove: prefix, end: endOfPrefix(prefix) }]);
    await etcd.txn([], [{ put: prefix + Key.instance(), value: file.instance }]);
    await timeline.setGuest(true);
    let missingChunks = 0;
    const findChunks = async (wanted: ImportedChunks): Promise<{ chunks: number; copiedBytes: number }> => {
      const found = await findInPlace(wanted, node);
      missingChunks = found.missing;
      return { chunks: found.chunks, copiedBytes: 0 };
    };
    const { tenants, namespaces, chunks } = await importDirectory({ ...job, file, isRestored: true, findChunks });
    return { file, tenants, namespaces, chunks, missingChunks, missingNamespaces, backups };
  });
}

/** @throws Error, one line; GrpcError */
export async function requireStopped(file: ClusterFile, etcd: EtcdClient): Promise<void> {
  const start = prefixOf(file) + Key.node.below();
  let running: string[] = [];
  const areStopped = async (): Promise<boolean> => {
    running = (await etcd.list(start, { keysOnly: true })).values.map(({ key }) => key.slice(start.length));
    return running.length === 0;
  };
  if (!(await pollUntil(areStopped, { everyMs: LEASE_POLL_MS, timeoutMs: file.leaseSeconds * 1_000 + LEASE_SLACK_MS })))
    throw new Error(`node ${running.join(", ")} is running; stop all nodes first`);
}

async function requireOpen(records: StoreRecords): Promise<void> {
  const claim = await readClaim(records);
  if (claim === "corrupt" || claim?.closed === undefined) return;
  throw new Error(`${records.name} ${claim.closed.reason}; use the latest cluster file, or give --force to lose the chunks that it lacks`);
}

async function requireUsefulDisks([newest]: readonly NodeDisk[], timeline: EtcdTimeline, records: StoreRecords): Promise<void> {
  const own = newest?.seen?.position ?? null;
  if (newest === undefined || own === null) return;
  const claim = await readClaim(records);
  const last = claim === null || claim === "corrupt" ? own : claim.position;
  if ((await timeline.contains(own)) && (await timeline.contains(last)) && (await timeline.revision()) >= (newest.seen?.revision ?? 0))
    throw new Error("etcd has lost nothing, and may be ahead of the disks; start the nodes, or give --force to replace it anyway");
  if (last.atMs - own.atMs > DISK_LAG_MAX_MS)
    throw new Error(
      `${newest.directory.path} ends at ${timeOf(own)}, and the cluster ran until ${timeOf(last)}; add a newer disk with --from, or give --force to lose the rest`,
    );
}

/** The shreds that etcd or the metadata backup knows of. A disk misses those that happened while its node was down. */
async function findShreds(job: RecoverJob, etcd: EtcdClient, records: StoreRecords): Promise<string[]> {
  const { file, from, dataDir, onCorruption: warn } = job;
  const start = prefixOf(file) + Key.shredded.below();
  const shredded = (await etcd.list(start, { keysOnly: true })).values.map(({ key }) => key.slice(start.length));
  const objects = new MetadataObjects(records, file.ca.key);
  for (const tenant of from.length > 0 ? new DataDirectory(dataDir).tenantNames() : []) {
    // A corrupt metadata backup must not prevent a recovery from disks.
    const backup = await objects.tenant(tenant).catch((error: unknown) => void warn(`warning: ${messageOf(error)}`));
    if (backup?.isShredded === true) shredded.push(tenant);
  }
  return shredded;
}

async function findInPlace(wanted: ImportedChunks, node: string): Promise<{ chunks: number; missing: number }> {
  const { directory, file, needed, stop, onProgress } = wanted;
  const stores = file.chunks.startsWith("/")
    ? new LocalChunkStores(new DataDirectory(directory.path, file.chunks, node))
    : await openStoredChunks(directory);
  const chunks = needed.total;
  let [done, missing] = [0, 0];
  try {
    for (const [tenant, ids] of needed) {
      const store = await wanted.storeOf(stores, tenant);
      await forEachConcurrently(ids, LOOKUPS_AT_ONCE, async (id) => {
        stop.throwIfAborted();
        if (!(await store.exists(id))) missing++;
        onProgress(++done, chunks, 0);
      });
    }
    return { chunks, missing };
  } finally {
    await stores.close();
  }
}
