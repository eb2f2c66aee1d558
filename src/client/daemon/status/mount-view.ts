/** A running mount, as its control socket shows it. */

import { fetchQuota, type Shows } from "#client/admin/quota.ts";
import type { OpenedFilesystem } from "#client/assembly/filesystem/open-filesystem.ts";
import { ControlError } from "#client/control/control.ts";
import type { FileInfo, MountActivity, MountView, Profile, ProfileRow, Quota } from "#client/control/mount-view.ts";
import { blockBytes, blockCount } from "#client/crypto/chunk-seal.ts";
import { storedShape } from "#client/fs/file/stored-shape.ts";
import { FsError, isStale } from "#client/fs/posix/errno.ts";
import { FileType } from "#client/fs/records/inode-record.ts";
import type { Volume } from "#client/fs/volume.ts";
import type { RequestWatch } from "#client/fuse/loop/request-watch.ts";
import { withTimeout } from "#common/async/timeout.ts";
import { activeFallbacks } from "#common/metrics/fallbacks.ts";
import { BLOCK_BYTES } from "#common/protocol/limits.ts";
import { namespaceOf } from "#common/protocol/model/snapshots.ts";
import { blockedCalls } from "./blocked-calls.ts";
import { locate, pathsIn } from "./mount-paths.ts";
import { watchRequests } from "./profiler.ts";

/** Rows in each table of a profile. */
const PROFILE_ROWS_MAX = 50;

/** During an outage, a command that needs the node fails after this long. */
const NODE_TIMEOUT_MS = 3_000;
/** `kiseki quota` waits this long for the count of a large trash, which then continues for the next call. */
const TRASH_TIMEOUT_MS = 5_000;

export interface ViewedMount extends Pick<OpenedFilesystem, "client" | "filesystem" | "writer" | "volumes" | "locks"> {
  readonly identity: Pick<MountActivity, "version" | "pid" | "mountpoint" | "tenant" | "startedAt">;
  /** The mount option `snapshot`. */
  readonly snapshot: string | null;
  readonly watch: RequestWatch;
}

export function viewOf(mount: ViewedMount): MountView {
  return {
    activity: () => activityOf(mount),
    profile: (ms) => profile(mount, ms),
    file: (ino) => withNode(mount, fileInfo(mount, ino)),
    quota: (mayEnter) => withNode(mount, quotaOf(mount, mayEnter)),
  };
}

async function quotaOf({ client, volumes }: ViewedMount, shows?: Shows): Promise<Quota> {
  const quota = await fetchQuota(client.node, client.tenant, shows);
  const live: Volume[] = [];
  for (const volume of volumes.values()) if (!volume.isSnapshot && (await shows?.(volume.name)) !== false) live.push(volume);
  if (live.length === 0) return quota;
  // A namespace that was deleted meanwhile has no trash.
  const count = ({ trashUsage }: Volume): Promise<number> =>
    trashUsage.bytes().catch((error) => (isStale(error) ? 0 : Promise.reject(error)));
  const perNamespace = await Promise.all(
    live.map(async (volume) => ({
      namespace: client.names.nameOf(volume.name),
      bytes: await withTimeout(count(volume), TRASH_TIMEOUT_MS, () => null),
    })),
  );
  const bytes = perNamespace.reduce<number | null>((sum, one) => (sum === null || one.bytes === null ? null : sum + one.bytes), 0);
  return { ...quota, trash: { bytes, perNamespace } };
}

/** Fails early during an outage, because requests wait for a node longer than the command does. @throws ControlError */
async function withNode<T>({ client }: ViewedMount, work: Promise<T>): Promise<T> {
  return await withTimeout(work, NODE_TIMEOUT_MS, () => {
    if (client.node.connected) return work;
    throw new ControlError("conflict", "no storage node can be reached, and this mount has not cached all the data; see: kiseki status");
  });
}

function activityOf({ identity, snapshot, client, filesystem, writer, volumes, watch }: ViewedMount): MountActivity {
  const { node, sessionId } = client;
  const { user, system } = process.cpuUsage();
  let inodes = 0;
  let leases = 0;
  for (const { namespace } of volumes.values()) {
    inodes += namespace.inodeCount;
    for (const { isLeased } of namespace.inodes) if (isLeased) leases++;
  }
  const granted = client.keys.grant?.namespaces;
  // A grant of one snapshot knows its namespace by the snapshot's address, and all other credentials by its original name.
  const nameOf = (address: string): string => client.names.nameOf(client.names.isListable(address) ? address : namespaceOf(address));
  const snapshots: Record<string, string> = {};
  for (const { name, isSnapshot } of volumes.values()) {
    const shown = isSnapshot ? (snapshot ?? granted?.find(({ ns }) => ns === namespaceOf(name))?.snapshot?.name) : undefined;
    if (shown !== undefined) snapshots[nameOf(name)] = shown;
  }
  return {
    ...identity,
    namespaces: [...volumes.keys()].map(nameOf),
    snapshots,
    firstNames: [...volumes.keys()],
    fuse: watch.times.snapshot(),
    node: {
      address: node.peer?.address ?? null,
      version: node.peer?.version ?? null,
      members: [...node.members],
      session: sessionId.toHex(),
      operations: node.times.snapshot(),
      waiting: node.pendingCount,
      repeated: node.repeated,
    },
    process: { cpuSeconds: (user + system) / 1e6, residentBytes: process.memoryUsage.rss() },
    dirty: { bytes: writer.buffer.dirtyCells * BLOCK_BYTES, files: writer.dirtyCount },
    losses: filesystem.losses.counts,
    stall: [...volumes.values()].map(({ namespace }) => namespace.shard.batches?.stall).find((stall) => stall != null) ?? null,
    fallbacks: [...activeFallbacks(), ...client.transfer.fallbacks],
    workers: client.transfer.workerCount,
    inodes,
    leases,
    openFiles: filesystem.openCount,
  };
}

async function profile(mount: ViewedMount, ms: number): Promise<Profile> {
  const begin = performance.now();
  const { operations, processes, files } = await watchRequests(mount.watch, ms);
  const top = first([...files].map(([ino, row]) => ({ ino, ...row })));
  const seconds = (performance.now() - begin) / 1_000;
  const paths = await pathsIn(
    mount,
    top.map(({ ino }) => ino),
  );
  return {
    seconds,
    operations: first([...operations].map(([operation, row]) => ({ operation, ...row }))),
    processes: first([...processes].map(([pid, row]) => ({ pid, ...row }))),
    files: top.map((row) => ({ ...row, path: paths.get(row.ino) ?? null })),
    ...(await blockedCalls(mount, null)),
  };
}

function first<R extends ProfileRow>(rows: R[]): R[] {
  return rows.toSorted((a, b) => b.seconds - a.seconds).slice(0, PROFILE_ROWS_MAX);
}

export async function fileInfo({ client, filesystem }: Pick<ViewedMount, "client" | "filesystem">, ino: number): Promise<FileInfo> {
  const at = locate(filesystem, filesystem.inoOfShown(ino));
  if (at === null) throw new ControlError("not_found", "this directory only lists namespaces or snapshots, and has no stored inode");
  const { namespace } = at.volume;
  const failed = (error: unknown): never => {
    if (!(error instanceof FsError)) throw error;
    const code = error.code === "ESTALE" || error.code === "ENOENT" ? "not_found" : "unavailable";
    throw new ControlError(code, `inode ${at.number}: ${error.message}`, { cause: error });
  };
  const inode = await Promise.try(() => namespace.get(at.number)).catch(failed);
  const shape = inode.isRegular
    ? await storedShape(namespace, inode).catch(failed)
    : { regions: 0, fragments: 0, inlineBytes: 0, chunks: [], repeatedBytes: 0 };
  const { arena, disk, staging } = client;
  let [chunkBytes, memoryBytes, diskBytes] = [0, 0, 0];
  for (const { key, ref } of shape.chunks) {
    chunkBytes += ref.bytes;
    for (let block = 0; block < blockCount(ref.bytes); block++) {
      if (arena.has(key, block)) memoryBytes += blockBytes(ref.bytes, block);
      if (disk?.has(ref, block, 1) === true) diskBytes += blockBytes(ref.bytes, block);
    }
  }
  return {
    ino,
    namespace: client.names.nameOf(at.volume.name),
    inode: at.number,
    fileId: Buffer.from(inode.fileId, "latin1").toString("hex"),
    type: inode.isRegular ? "file" : inode.isDirectory ? "folder" : inode.type === FileType.SYMLINK ? "symlink" : "other",
    size: String(inode.size),
    entries: inode.isDirectory ? (inode.counters?.entries ?? 0) : null,
    allocatedBytes: inode.isRegular ? inode.stored.allocated : 0,
    regions: shape.regions,
    fragments: shape.fragments,
    chunks: shape.chunks.length,
    chunkBytes,
    inlineBytes: shape.inlineBytes,
    repeatedBytes: shape.repeatedBytes,
    memoryBytes,
    diskBytes,
    staged: staging?.datasetOf(at.volume.name, at.number) ?? null,
    dirtyBytes: inode.hasContent ? inode.content.dirtyBytes : 0,
    openCount: inode.openCount,
    leased: namespace.isCurrent(inode),
  };
}
