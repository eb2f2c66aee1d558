/** Checks and repairs a tenant's namespaces. It runs as a client without a mount, concurrently with mounts. */

import { listSnapshots } from "#client/assembly/find-snapshot.ts";
import type { Client } from "#client/assembly/open-client.ts";
import { openToolClient, type ToolClientOptions } from "#client/assembly/open-tool-client.ts";
import { type ChunkRef, chunkRefOf } from "#client/crypto/chunk-seal.ts";
import type { KeyRing } from "#client/crypto/key-ring.ts";
import { type ChunkCheck, checkChunks } from "#client/fs/check/check-chunks.ts";
import { checkNamespace } from "#client/fs/check/check-namespace.ts";
import type { CheckTools } from "#client/fs/check/check-tools.ts";
import type { Finding, FindingKind } from "#client/fs/check/finding.ts";
import { TreeNames } from "#client/fs/check/tree-names.ts";
import type { Name } from "#client/fs/posix/vfs.ts";
import { FileType } from "#client/fs/records/inode-record.ts";
import { GuardedCalls, guardedTransfer } from "#client/fs/shard/guarded-calls.ts";
import type { FileRef } from "#client/fs/shard/loaded.ts";
import { ShardClient } from "#client/fs/shard/shard-client.ts";
import { format1ChunkId } from "#client/migrate/format1/chunks.ts";
import { pushAll } from "#common/arrays.ts";
import { NodeError } from "#common/protocol/errors.ts";
import { MIB, ROOT_INO } from "#common/protocol/limits.ts";
import { digestOf } from "#common/protocol/model/chunk-ids.ts";
import { migratedChunkId } from "#common/protocol/model/migration.ts";
import { namespaceOf, snapshotAddress } from "#common/protocol/model/snapshots.ts";

/** Buffers for about 30 chunks. */
const MEMORY_BYTES = 128 * MIB;
export const LOST_DIRECTORY = "lost+found";
/** A wrong count or a leftover in a snapshot costs no data, and no repair could remove it. */
const KINDS_IN_SNAPSHOTS: readonly FindingKind[] = ["damaged", "chunk"];

export interface CheckJob extends Omit<ToolClientOptions, "memoryBytes"> {
  /** The namespaces to check, each by original name or as the address of a snapshot. null: all. */
  readonly namespaces: readonly string[] | null;
  /** Report only problems at or below this inode. null: all. */
  readonly top: number | null;
  /** Whether to also read all file content. */
  readonly withData: boolean;
  /** Whether to also check the snapshots of each live namespace. */
  readonly withSnapshots: boolean;
  readonly repairs: boolean;
  /** Creates `lost+found` at the root of a namespace, unless it exists. */
  readonly makeLostDirectory: (namespace: string) => Promise<void>;
  readonly stop: AbortSignal;
  readonly onProgress: (progress: CheckProgress) => void;
}

export interface CheckProgress {
  readonly namespace: string;
  readonly inodes: number;
  /** Inode and dentry records checked: about two for each inode. */
  readonly records: number;
  readonly bytesRead: number;
}

export interface Problem {
  readonly namespace: string;
  /** The snapshot's name, if the problem is in a snapshot of a live namespace. */
  readonly snapshot?: string;
  readonly kind: FindingKind;
  readonly inode: number;
  /** The path of the affected file, with its bytes as latin1, or null if it is unknown. */
  readonly path: Name | null;
  readonly what: string;
  readonly isRepaired: boolean;
}

export interface CheckResult {
  readonly inodes: number;
  readonly bytesRead: number;
  readonly problems: readonly Problem[];
}

/** @throws TransportError, NodeError, IntegrityError, FsError */
export async function checkTenant(job: CheckJob): Promise<CheckResult> {
  const client = await openToolClient({ ...job, memoryBytes: MEMORY_BYTES });
  try {
    const calls = new GuardedCalls(client.calls, client.lifecycle);
    const all = await client.names.list(calls);
    const namespaces = job.namespaces ?? all.map(({ ns }) => ns);
    const result = { inodes: 0, bytesRead: 0, problems: [] as Problem[] };
    for (const namespace of namespaces) {
      if (job.stop.aborted) break;
      const read: ChunkCheck["read"] = new Map();
      const found = await new NamespaceJob(job, client, calls, namespace).run(read);
      result.inodes += found.inodes;
      result.bytesRead += found.bytesRead;
      pushAll(result.problems, found.problems);
      if (!job.withSnapshots || namespaceOf(namespace) !== namespace) continue;
      for await (const { bytesRead, problems } of checkSnapshots(job, client, calls, namespace, read)) {
        result.bytesRead += bytesRead;
        pushAll(result.problems, problems);
      }
    }
    return result;
  } finally {
    await client.close();
  }
}

async function* checkSnapshots(
  job: CheckJob,
  client: Client,
  calls: GuardedCalls,
  namespace: string,
  read: ChunkCheck["read"],
): AsyncGenerator<CheckResult> {
  for (const { id, name } of await listSnapshots(client.node, namespace)) {
    if (job.stop.aborted) return;
    try {
      const found = await new NamespaceJob({ ...job, repairs: false }, client, calls, snapshotAddress(namespace, id)).run(read);
      const problems = found.problems.filter(({ kind }) => KINDS_IN_SNAPSHOTS.includes(kind));
      yield { ...found, problems: problems.map((problem) => ({ ...problem, snapshot: name })) };
    } catch (error) {
      const isDeleted = error instanceof NodeError && !(await listSnapshots(client.node, namespace)).some((other) => other.id === id);
      if (!isDeleted) throw error;
    }
  }
}

class NamespaceJob {
  readonly #job: CheckJob;
  readonly #client: Client;
  readonly #namespace: string;
  /** The namespace's current name. */
  readonly #name: string;
  readonly #tools: CheckTools;
  readonly #findings: Finding[] = [];
  #lostDirectory: Promise<FileRef | null> | null = null;

  constructor(job: CheckJob, client: Client, calls: GuardedCalls, namespace: string) {
    this.#job = job;
    this.#client = client;
    this.#namespace = namespace;
    this.#name = client.names.nameOf(namespaceOf(namespace));
    const keys = client.keys.namespace(namespaceOf(namespace));
    this.#tools = {
      calls,
      keys,
      shard: new ShardClient(calls, keys, job.log, namespace),
      stop: job.stop,
      onFinding: (finding) => void this.#findings.push(finding),
      lostDirectory: () => {
        this.#lostDirectory ??= this.#findLostDirectory();
        return this.#lostDirectory;
      },
    };
  }

  async run(read: ChunkCheck["read"]): Promise<CheckResult> {
    const { withData, top, stop, onProgress } = this.#job;
    const tools = this.#tools;
    const total = (await tools.calls.call("statfs", { ns: this.#namespace })).response.inodes;
    let [records, bytesRead] = [0, 0];
    const reportProgress = (): void => onProgress({ namespace: this.#name, inodes: total, records, bytesRead });
    const inodes = await checkNamespace(tools, () => {
      records++;
      reportProgress();
    });
    let names = top === null ? null : await TreeNames.read(tools, inodes, null);
    if (withData && !stop.aborted) {
      const { arena, transfer, lifecycle, keys } = this.#client;
      const { get } = guardedTransfer(lifecycle, {
        put: (cells, bytes) => transfer.put(cells, bytes),
        get: (ref, first, cells) => transfer.get(ref, first, cells),
      });
      const isWanted = (inode: number): boolean => top === null || names?.isBelow(inode, top) === true;
      const onRead = (bytes: number): void => {
        bytesRead += bytes;
        reportProgress();
      };
      await checkChunks({
        tools,
        inodes,
        arena,
        transfer: { get },
        isIdOf: (ref, blocks) => isIdOf(keys, ref, blocks),
        read,
        isWanted,
        onRead,
      });
    }
    if (this.#findings.length > 0) names ??= await TreeNames.read(tools, inodes, new Set(this.#findings.map(({ inode }) => inode)));
    const problems: Problem[] = [];
    for (const { kind, inode, what, repair } of this.#findings) {
      if (top !== null && names?.isBelow(inode, top) !== true) continue;
      const isRepaired = this.#job.repairs && repair !== undefined && !stop.aborted && (await repair());
      problems.push({ namespace: this.#name, kind, inode, path: names?.pathOf(inode) ?? null, what, isRepaired });
    }
    return { inodes: inodes.size, bytesRead, problems };
  }

  async #findLostDirectory(): Promise<FileRef | null> {
    await this.#job.makeLostDirectory(this.#name);
    const { shard } = this.#tools;
    const root = { number: ROOT_INO, fileId: shard.rootFileId };
    const { entry } = await shard.lookup(root, LOST_DIRECTORY, { lease: false, region0MaxBytes: 0 });
    return entry !== null && entry.dentry.type === FileType.DIRECTORY ? entry.dentry : null;
  }
}

/** Any reader has a chunk's key and can encrypt other content with it, but only a writer can compute ids. */
function isIdOf(ring: KeyRing, ref: ChunkRef, blocks: readonly Uint8Array[]): boolean {
  const keys = ring.forChunk(ref);
  const digest = digestOf(ref.id);
  return digest === digestOf(chunkRefOf(keys, blocks).id) || digest === digestOf(migratedChunkId(format1ChunkId(keys, blocks)));
}
