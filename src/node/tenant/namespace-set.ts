/**
 * The life cycle of a tenant's namespaces: create, rename, delete, retire (delete, but keep for a while) and revive. These changes run one
 * at a time. A namespace is identified by its original name, and a rename only changes the name that users see.
 */

import { discard } from "#common/discard.ts";
import { NodeError } from "#common/protocol/errors.ts";
import { NAMESPACE_NAME_PATTERN, NAMESPACES_MAX, RETIRED_MAX, ROOT_INO } from "#common/protocol/limits.ts";
import type { CommitResult, Delta, RenamedNamespaces, RetiredNamespace } from "#common/protocol/messages.ts";
import { calledNow, originalsOf } from "#common/protocol/model/renamed-namespaces.ts";
import { ChangeTurns } from "#node/coherence/leases/change-turns.ts";
import type { BufferingCount } from "#node/coherence/leases/exclusive-leases.ts";
import { LeaseBudget } from "#node/coherence/leases/lease-budget.ts";
import { NamespaceLeases } from "#node/coherence/leases/leases.ts";
import { WriteQueues } from "#node/coherence/leases/write-queues.ts";
import type { Mounts } from "#node/coherence/open-files/mounts.ts";
import { UnlinkedFiles } from "#node/coherence/open-files/unlinked-files.ts";
import type { Session } from "#node/coherence/sessions/session.ts";
import type { EngineShard, MetadataEngine, RetiredShard, Shard } from "#node/metadata/engine.ts";
import type { ChunkHolds } from "#node/references/chunk-holds.ts";
import { ChunkIndex } from "#node/references/chunk-index.ts";
import type { TenantLimits } from "#node/space/limits.ts";
import type { TenantUsage } from "#node/space/tenant-usage.ts";
import { NamespaceSnapshots } from "./namespace-snapshots.ts";

export interface Namespace {
  readonly name: string;
  readonly shard: EngineShard;
  readonly leases: NamespaceLeases<Session>;
  readonly turns: ChangeTurns<Session>;
  readonly queues: WriteQueues<Session>;
  readonly unlinked: UnlinkedFiles;
  readonly snapshots: NamespaceSnapshots;
}

interface NamespaceSetParts {
  readonly mounts: Mounts;
  readonly holds: ChunkHolds;
  readonly usage: Pick<TenantUsage, "add" | "remove">;
  readonly limits: () => TenantLimits;
  /** Commits a delta of the node itself, which deletes unlinked files. */
  readonly commit: (namespace: Namespace, delta: Delta) => Promise<CommitResult>;
  /** A shard is deleted for good. Its chunks are still in the store; `chunks` is null if they are unknown. */
  readonly onDeleted: (countedBytes: number, chunks: readonly Uint8Array[] | null) => void;
}

/** A deletion reads the ids of at most this many chunks, which takes less than 0.1 s. */
const READ_CHUNKS_MAX = 16_384;

export class NamespaceSet {
  /** Covers the shards of allShards(). */
  readonly chunkIndex = new ChunkIndex(() => this.#moving);
  readonly buffering: BufferingCount = { sessions: 0 };
  readonly #tenant: string;
  readonly #parts: NamespaceSetParts;
  readonly #leaseBudget = new LeaseBudget();
  readonly #engine: MetadataEngine;
  readonly #live = new Map<string, Namespace>();
  /** Deleted namespaces, by id. They are inaccessible, but their chunks are kept. */
  readonly #retired = new Map<string, RetiredShard & { readonly shard: EngineShard }>();
  #renamed: RenamedNamespaces | null = null;
  #changes = 0;
  #lastChange: Promise<unknown> = Promise.resolve();
  /** Set while a namespace is being retired or revived, and is in neither map. After a failure it stays rejected until a reload. */
  #moving: Promise<unknown> | null = null;

  constructor(tenant: string, engine: MetadataEngine, parts: NamespaceSetParts) {
    this.#tenant = tenant;
    this.#engine = engine;
    this.#parts = parts;
  }

  /** Loads the live and the retired namespaces. */
  async load(): Promise<void> {
    this.#renamed = this.#engine.renamed(this.#tenant);
    for (const name of this.#engine.list(this.#tenant)) await this.#open(name);
    for (const retired of this.#engine.retired(this.#tenant)) await this.#openRetired(retired);
  }

  async #openRetired(retired: RetiredShard): Promise<void> {
    const shard = await this.#engine.open(this.#tenant, retired.id);
    this.#retired.set(retired.id, { ...retired, shard });
    this.#track(shard);
  }

  async #open(name: string): Promise<Namespace> {
    const shard = await this.#engine.open(this.#tenant, name);
    const { mounts } = this.#parts;
    const leases = new NamespaceLeases<Session>(name, this.#leaseBudget, {
      reports: (session) => mounts.reports(session),
      mayGrant: (ino) => unlinked.mayLease(ino),
      onReleased: (inos) => unlinked.review(inos),
    });
    const commit = (delta: Delta): Promise<CommitResult> => this.#parts.commit(namespace, delta);
    const unlinked: UnlinkedFiles = new UnlinkedFiles({ shard, leases, mounts, commit });
    const namespace: Namespace = {
      name,
      shard,
      leases,
      turns: new ChangeTurns<Session>(),
      queues: new WriteQueues<Session>(),
      snapshots: new NamespaceSnapshots(shard),
      unlinked,
    };
    this.#live.set(name, namespace);
    leases.exclusive.countIn(this.buffering);
    this.#track(shard);
    return namespace;
  }

  #unlist(ns: string): void {
    this.get(ns).leases.exclusive.countIn(null);
    this.#live.delete(ns);
  }

  #track(shard: EngineShard): void {
    this.chunkIndex.add(shard);
    this.#parts.usage.add(shard);
  }

  #untrack(shard: EngineShard): void {
    this.chunkIndex.remove(shard);
    this.#parts.usage.remove(shard);
  }

  /** The number of namespaces, without the retired ones. */
  get count(): number {
    return this.#live.size;
  }

  all(): Namespace[] {
    return [...this.#live.values()];
  }

  /** The original names, which identify the namespaces. */
  names(): string[] {
    return [...this.#live.keys()].sort();
  }

  /** The original names of all namespaces, including the retired ones. */
  originalNames(): string[] {
    return [...this.#live.keys(), ...[...this.#retired.values()].map(({ namespace }) => namespace)];
  }

  get renamed(): RenamedNamespaces | null {
    return this.#renamed;
  }

  /** The current name of the namespace with the original name `ns`. */
  currentName(ns: string): string {
    return calledNow(this.#renamed, ns);
  }

  /** The original name for a current name, or null. */
  #byName(name: string): string | null {
    return originalsOf(this.#renamed, name).find((ns) => this.#live.has(ns)) ?? null;
  }

  /** Deletions use the current name, because a former name may now mean another namespace. @throws NodeError "not_found" */
  #requireName(name: string): string {
    const ns = this.#byName(name);
    if (ns === null) throw new NodeError("not_found", `no namespace ${name}`);
    return ns;
  }

  find(name: string): Namespace | undefined {
    return this.#live.get(name);
  }

  /** @throws NodeError "not_found"; "bad_request" for a snapshot */
  get(name: string): Namespace {
    const namespace = this.#live.get(name);
    if (namespace !== undefined) return namespace;
    throw name.includes("@")
      ? new NodeError("bad_request", `snapshot ${name} is read-only`)
      : new NodeError("not_found", `no namespace ${name}`);
  }

  async create(name: string): Promise<void> {
    if (!NAMESPACE_NAME_PATTERN.test(name)) throw new NodeError("bad_request", "not a namespace name");
    await this.#serialize(async () => {
      if (this.#live.has(name) || this.#byName(this.currentName(name)) !== null) throw new NodeError("exists", `namespace ${name} exists`);
      const { namespaces: limit } = this.#parts.limits();
      if (limit !== undefined && this.#live.size >= limit) {
        throw new NodeError("over_quota", `tenant ${this.#tenant} is limited to ${limit} namespaces`);
      }
      if (this.#live.size >= NAMESPACES_MAX) throw new NodeError("bad_request", `a tenant has at most ${NAMESPACES_MAX} namespaces`);
      await this.#open(name);
    });
  }

  async delete(name: string, force: boolean): Promise<void> {
    await this.#serialize(() => this.#delete(name, force));
  }

  /** Serializes changes to the set of namespaces. */
  async #serialize(work: () => Promise<void>): Promise<void> {
    this.#changes++;
    const done = this.#lastChange.then(work).finally(() => this.#changes--);
    this.#lastChange = done.catch(discard);
    await done;
  }

  /** Renames namespaces. Connected clients are unaffected, since they use the original names. @throws NodeError "exists", "not_found" */
  async rename(renamed: RenamedNamespaces): Promise<void> {
    await this.#serialize(async () => {
      if (renamed.version !== (this.#renamed?.version ?? 0) + 1)
        throw new NodeError("exists", "the namespaces were renamed concurrently; try again");
      // The table may keep entries of namespaces that are gone: a client cannot tell two deleted ones of one name apart.
      const known = new Set([...this.originalNames(), ...(this.#renamed?.names.map(({ ns }) => ns) ?? [])]);
      const unknown = renamed.names.find(({ ns }) => !known.has(ns));
      if (unknown !== undefined) throw new NodeError("not_found", `no namespace ${unknown.ns}`);
      const names = this.names().map((ns) => calledNow(renamed, ns));
      const duplicate = names.sort().find((name, i) => name === names[i + 1]);
      if (duplicate !== undefined) throw new NodeError("exists", `namespace ${duplicate} exists`);
      await this.#engine.rename(this.#tenant, renamed);
      this.#renamed = renamed;
    });
  }

  async #delete(name: string, force: boolean): Promise<void> {
    const ns = this.#requireName(name);
    const { shard, leases, snapshots } = this.get(ns);
    await snapshots.unlessHeld(async () => {
      if (!force) {
        await leases.exclusive.recallAll();
        const { entries } = await shard.list(ROOT_INO, new Uint8Array(0), 1, 1, null);
        if (entries.length > 0) throw new NodeError("not_empty", `namespace ${name} is not empty`);
        if ((await shard.snapshots()).length > 0) throw new NodeError("not_empty", `namespace ${name} has snapshots`);
      }
      await this.#deleteShard(ns, shard, () => this.#unlist(ns));
    });
    await leases.touch(null, leases.inos());
  }

  /** Nothing lists the chunks that only this shard referenced, so a sweep has to find them. */
  async #deleteShard(id: string, shard: EngineShard, unlist: () => void): Promise<void> {
    // A corrupt database can be deleted, too.
    const sums = await Promise.try(() => shard.chunkSums()).catch((error: unknown) => discard(error) ?? null);
    const chunks = await shard.chunkIds(new Uint8Array(), READ_CHUNKS_MAX).catch((error: unknown) => discard(error) ?? null);
    unlist();
    this.#untrack(shard);
    this.#parts.onDeleted(sums?.countedBytes ?? 0, chunks?.length === READ_CHUNKS_MAX ? null : chunks);
    const count = await Promise.try(() => shard.chunkCount()).catch((error: unknown) => discard(error) ?? 0);
    await this.#engine.delete(this.#tenant, id);
    this.#parts.holds.forget(count);
  }

  /** Deletes a namespace so that it can be revived for a while. @throws NodeError "not_found", "bad_request" */
  async retire(name: string, keepSeconds: number): Promise<void> {
    await this.#serialize(async () => {
      const ns = this.#requireName(name);
      const { shard, leases, snapshots } = this.get(ns);
      if (this.#retired.size >= RETIRED_MAX)
        throw new NodeError("bad_request", `${RETIRED_MAX} deleted namespaces are kept, which is the limit; delete this one permanently`);
      await snapshots.unlessHeld(async () => {
        await leases.exclusive.recallAll();
        this.#unlist(ns);
        this.#untrack(shard);
        await this.#move(
          this.#engine.retire(this.#tenant, ns, Math.ceil(Date.now() / 1_000) + keepSeconds).then((retired) => this.#openRetired(retired)),
        );
      });
      await leases.touch(null, leases.inos());
    });
  }

  /** @throws NodeError "not_found", "exists" */
  async revive(name: string): Promise<void> {
    await this.#serialize(async () => {
      const retired = [...this.#retired.values()].findLast(({ namespace }) => this.currentName(namespace) === name);
      if (retired === undefined) throw new NodeError("not_found", `no deleted namespace ${name} is kept`);
      if (this.#live.has(retired.namespace) || this.#byName(name) !== null)
        throw new NodeError("exists", `there is a new namespace ${name}: delete or rename that one first`);
      this.#retired.delete(retired.id);
      this.#untrack(retired.shard);
      await this.#move(this.#engine.revive(this.#tenant, retired).then(() => this.#open(retired.namespace)));
    });
  }

  async #move(move: Promise<unknown>): Promise<void> {
    const isFirst = this.#moving === null;
    if (isFirst) this.#moving = move;
    await move;
    if (isFirst) this.#moving = null;
  }

  retired(): RetiredNamespace[] {
    return [...this.#retired.values()].map(({ namespace, untilSec }) => ({ name: this.currentName(namespace), untilSec }));
  }

  /** Permanently deletes the retired namespaces whose retention has expired. */
  async deleteExpired(): Promise<void> {
    const now = Date.now() / 1_000;
    for (const { id, untilSec, shard } of [...this.#retired.values()]) {
      // A shutdown waits for this, and another change may wait for a silent mount. The next call deletes it.
      if (untilSec > now || this.#changes > 0) continue;
      await this.#serialize(async () => {
        if (this.#retired.has(id)) await this.#deleteShard(id, shard, () => this.#retired.delete(id));
      });
    }
  }

  /** All shards, retired ones first. `untilSec` is the end of a retired shard's retention. */
  async shards(): Promise<{ name: string; untilSec: number | null; shard: EngineShard }[]> {
    while (this.#moving !== null) await this.#moving;
    const retired = [...this.#retired.values()].map(({ namespace, untilSec, shard }) => ({ name: namespace, untilSec, shard }));
    return [...retired, ...this.all().map(({ name, shard }) => ({ name, untilSec: null, shard }))];
  }

  /** Pending while a namespace is in neither map. Await it until it is null before you rely on `allShards`. */
  get moving(): Promise<unknown> | null {
    return this.#moving;
  }

  get shardCount(): number {
    return this.#live.size + this.#retired.size;
  }

  allShards(): Shard[] {
    return [...this.#live.values(), ...this.#retired.values()].map(({ shard }) => shard);
  }
}
