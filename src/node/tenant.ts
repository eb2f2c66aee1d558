/**
 * One tenant on the node. The rest of the node uses only this class, which connects three parts. The methods are documented there.
 *
 *   tenant/namespace-set.ts     the life cycle of its namespaces
 *   tenant/commit-path.ts       the steps of a commit
 *   tenant/chunk-references.ts  chunk uploads, and which chunks are in use
 */

import type { MaybePromise } from "../maybe-promise.ts";
import { OperationTimes } from "../metrics/operation-times.ts";
import type { CommitResult, Delta, OpName, RenamedNamespaces, RetiredNamespace } from "../protocol/messages.ts";
import { NODE_SESSION_ID } from "../protocol/model/record-keys.ts";
import type { ChunkStore, StoredElsewhere, UploadRestriction } from "./chunks/chunk-store.ts";
import { ChunkHolds } from "./chunks/references/chunk-holds.ts";
import { TenantLocks } from "./locks/tenant-locks.ts";
import type { MetadataEngine } from "./metadata/engine.ts";
import { Mounts } from "./open-files/mounts.ts";
import type { TenantLimits } from "./quota/limits.ts";
import { NamespaceQuotas } from "./quota/namespace-quotas.ts";
import { SnapshotUsage } from "./quota/snapshot-usage.ts";
import { SpaceAccount } from "./quota/space-account.ts";
import { ChunkReferences, type UploadBound } from "./tenant/chunk-references.ts";
import { CommitPath, type Committer } from "./tenant/commit-path.ts";
import { type Namespace, NamespaceSet } from "./tenant/namespace-set.ts";

export class Tenant {
  readonly name: string;
  readonly chunks: ChunkStore;
  readonly holds = new ChunkHolds();
  readonly space: SpaceAccount;
  readonly quotas: NamespaceQuotas;
  readonly snapshotUsage: SnapshotUsage;
  readonly locks = new TenantLocks();
  readonly mounts = new Mounts(() => {
    for (const { unlinked } of this.namespaces()) unlinked.review();
  });
  /** Covers the requests of all its clients. */
  readonly times = new OperationTimes<OpName>();
  /** Some or all of its data is in format 1: see migration/. */
  isUnmigrated = false;
  readonly #namespaces: NamespaceSet;
  readonly #references: ChunkReferences;
  readonly #commits: CommitPath;

  constructor(name: string, engine: MetadataEngine, chunks: ChunkStore, limits: () => TenantLimits = () => ({})) {
    this.name = name;
    this.chunks = chunks;
    this.space = new SpaceAccount(
      () => `tenant ${name}`,
      chunks,
      limits,
      () => this.usage(),
      {
        count: () => this.namespaces().reduce((sum, { leases }) => sum + leases.exclusive.holderCount, 0),
        recall: () => this.recallBuffered(),
      },
    );
    this.quotas = new NamespaceQuotas({
      chunks,
      limits,
      namespaces: () => this.namespaces(),
      currentName: (ns) => this.currentName(ns),
      recallBuffered: () => this.recallBuffered(),
    });
    this.#namespaces = new NamespaceSet(name, engine, {
      mounts: this.mounts,
      holds: this.holds,
      limits,
      commit: (namespace, delta) => this.commit(namespace, { id: NODE_SESSION_ID, session: null }, delta),
    });
    this.snapshotUsage = new SnapshotUsage(this.#namespaces, chunks);
    this.#references = new ChunkReferences(chunks, this.holds, this.space, this.#namespaces);
    this.#commits = new CommitPath(this.#namespaces, this.#references, this.space, this.quotas, this.locks, limits);
  }

  /** Inodes of all namespaces, and bytes of records and deduplicated chunks. Synchronous once everything has been counted. */
  usage(): MaybePromise<{ inodes: number; bytes: number }> {
    const counts = this.#namespaces.allShards().map((shard) => shard.usage());
    const chunkBytes = this.chunks.usedBytes();
    const sum = { inodes: 0, bytes: 0 };
    for (const count of counts) {
      if (count instanceof Promise) return Promise.all([chunkBytes, ...counts]).then(() => this.usage());
      sum.inodes += count.inodes;
      sum.bytes += count.bytes;
    }
    if (chunkBytes instanceof Promise) return chunkBytes.then(() => this.usage());
    return { inodes: sum.inodes, bytes: sum.bytes + chunkBytes };
  }

  /** Ends a session's credits, of the tenant and of its namespaces. */
  endCredits(session: Uint8Array): void {
    this.space.credits.end(session);
    this.quotas.endCredits(session);
  }

  // Namespaces

  load(): Promise<void> {
    return this.#namespaces.load();
  }

  namespaces(): Namespace[] {
    return this.#namespaces.all();
  }

  names(): string[] {
    return this.#namespaces.names();
  }

  get renamed(): RenamedNamespaces | null {
    return this.#namespaces.renamed;
  }

  currentName(ns: string): string {
    return this.#namespaces.currentName(ns);
  }

  find(name: string): Namespace | undefined {
    return this.#namespaces.find(name);
  }

  /** @throws NodeError "not_found" */
  namespace(name: string): Namespace {
    return this.#namespaces.get(name);
  }

  createNamespace(name: string): Promise<void> {
    return this.#namespaces.create(name);
  }

  deleteNamespace(name: string, force: boolean): Promise<void> {
    return this.#namespaces.delete(name, force);
  }

  rename(renamed: RenamedNamespaces): Promise<void> {
    return this.#namespaces.rename(renamed);
  }

  retireNamespace(name: string, keepSeconds: number): Promise<void> {
    return this.#namespaces.retire(name, keepSeconds);
  }

  reviveNamespace(name: string): Promise<void> {
    return this.#namespaces.revive(name);
  }

  retired(): RetiredNamespace[] {
    return this.#namespaces.retired();
  }

  endRetired(): Promise<void> {
    return this.#namespaces.deleteExpired();
  }

  shards(): ReturnType<NamespaceSet["shards"]> {
    return this.#namespaces.shards();
  }

  // Commits

  commit(namespace: Namespace, by: Committer, delta: Delta): Promise<CommitResult> {
    return this.#commits.commit(namespace, by, delta);
  }

  startGrace(over: Promise<void>): void {
    this.#commits.startGrace(over);
  }

  recallBuffered(): Promise<void> {
    return this.#commits.recallBuffered();
  }

  flush(namespace: Namespace): Promise<void> {
    return this.#commits.flush(namespace);
  }

  limitsChanged(): Promise<void> {
    return this.#commits.limitsChanged();
  }

  // Chunks

  async putChunk(
    session: Uint8Array,
    id: Uint8Array,
    body: Uint8Array,
    bound?: UploadBound,
    crc?: number,
    restriction?: UploadRestriction,
  ): Promise<{ existed: boolean }> {
    const put = await this.#references.put(session, id, body, bound, crc, restriction);
    this.quotas.uploaded(id, put.existed ? null : body.length);
    return put;
  }

  async takeChunk(session: Uint8Array, id: Uint8Array, stored: StoredElsewhere, bound?: UploadBound, isReported = false): Promise<boolean> {
    const isStored = await this.#references.take(session, id, stored, bound, isReported);
    if (isStored) this.quotas.uploaded(id, stored.existed ? null : stored.bytes);
    return isStored;
  }

  isPinned(id: Uint8Array): boolean {
    return this.#references.isPinned(id);
  }

  references(ids: readonly Uint8Array[], graceMs: number): Promise<{ referenced: Set<string>; recent: Set<string> }> {
    return this.#references.references(ids, graceMs);
  }

  watchAdded(): Set<string> & Disposable {
    return this.#references.watchAdded();
  }
}
