/**
 * Garbage collection of unreferenced chunks. Every few seconds it examines the known candidates: chunks that a shard's records stopped
 * referencing, and chunks that sessions released (chunk-holds.ts). A sweep over all chunks finds the rest, as after a crash or the deletion
 * of a namespace. Both run in slices with pauses, so that clients have priority.
 *
 * A chunk is deleted when it has been neither referenced nor uploaded for the grace period, and no session holds it. The grace period
 * protects readers that got the chunk's id before its record changed. It is short on a nearly full disk.
 *
 * Deleting also needs proof that the store is ours (recovery/store-claim.ts), and a sweep needs proof that the metadata is complete
 * (recovery/sweep-guard.ts). scrubber.ts and verify.ts, in this directory, check the stored data for corruption.
 */

import { NodeError } from "../../protocol/errors.ts";
import { CHUNK_PARTS } from "../../protocol/limits.ts";
import type { GcReport } from "../../protocol/messages.ts";
import type { ChunkInfo } from "../chunks/chunk-store.ts";
import { pagesOfParts } from "../chunks/listing.ts";
import type { ClusterMember } from "../cluster/cluster-member.ts";
import { chunkName } from "../metadata/tables/chunk-list.ts";
import { nodeCounts } from "../monitoring/node-counts.ts";
import { judgeSweep, type SweepVerdict } from "../recovery/sweep-guard.ts";
import type { Namespace } from "../tenant/namespace-set.ts";
import type { Tenant } from "../tenant.ts";
import { NO_CHUNKS, sumReports } from "./gc-report.ts";

export const GC_GRACE_DEFAULT_MS = 30_000;
/** Above this fill level the short grace period applies, which covers only responses in flight. */
const FULL_PART = 0.9;
export const GC_GRACE_SHORT_MS = 1_000;
/** A backup suspends deletion, unless less than this fraction of the disk is free. */
const HOLD_FREE_PART = 0.02;
/** Interval for checking the fill level. */
const TICK_MS = 1_000;
/** Longest interval between collections. */
const INTERVAL_MAX_MS = 10_000;
/** Interval of full sweeps, and the minimum pause before a sweep for untracked releases. */
const SWEEP_INTERVAL_MS = 6 * 3_600_000;
const SWEEP_PAUSE_MS = 60_000;
/**
 * A restart forgets which uploads returning sessions may still commit. So chunks from the hour before the start are kept for this long
 * after it.
 */
const RETURN_MS = 600_000;
export const RETURN_PUT_MS = 3_600_000;
/** Chunks examined between two pauses. */
const SLICE = 256;
const PAUSE_MS = 5;
/** Queued chunks that stay listed in one shard. Every collection reads them again. */
const QUEUED_LISTED_MAX = 1_024;
/** Chunks of a sweep that are looked up together, because there may be thousands of namespaces, most of them closed. */
const SWEEP_SLICE = 16_384;
/** `kiseki gc` asks for one part after the other, and they share a verdict on the sweep for this long. */
const VERDICT_VALID_MS = 600_000;

export interface DeletionPermit {
  /** The result of the last check. */
  readonly mayDelete: boolean;
  /** Resolves when `mayDelete` is true and recent. @throws NodeError, and the errors of the store and of etcd */
  confirm(): Promise<void>;
}

/** For chunks that cannot be separated from their metadata. */
const ALWAYS: DeletionPermit = { mayDelete: true, confirm: async () => undefined };

export interface SweepOptions {
  readonly graceMs: number;
  readonly dryRun: boolean;
  /** The operator vouches for the metadata. */
  readonly force?: boolean;
}

/** The outcome for a deletion candidate. */
type Outcome = "gone" | "missing" | "referenced" | "held" | "expected" | "recent";

export interface GarbageCollectorLogger {
  info(fields: object, message: string): void;
  error(fields: object, message: string): void;
}

/** Returning sessions may commit chunks uploaded between these times (ms since the epoch), so they are kept until `untilMs`. */
export interface Returning {
  readonly putFromMs: number;
  readonly putToMs: number;
  readonly untilMs: number;
}

/** The upload window for a node that starts now. */
export function returningAtStart(): Returning {
  const now = Date.now();
  return { putFromMs: now - RETURN_PUT_MS, putToMs: now, untilMs: now + RETURN_MS };
}

/** One tenant's store may be unreachable while the others' work. @throws the first failure, after all tenants were tried */
async function forEachTenant(tenants: readonly Tenant[], work: (tenant: Tenant) => Promise<void>): Promise<void> {
  const failures: unknown[] = [];
  for (const tenant of tenants) await work(tenant).catch((error: unknown) => failures.push(error));
  if (failures.length > 0) throw failures[0];
}

export class GarbageCollector {
  readonly #tenants: ReadonlyMap<string, Tenant>;
  readonly #cluster: Pick<ClusterMember, "serves" | "settled"> | null;
  readonly #graceMs: number;
  readonly #logger: GarbageCollectorLogger;
  readonly #permit: DeletionPermit;
  /** Each tenant's last check. A null `objection` allows its sweep. */
  readonly #verdicts = new WeakMap<Tenant, SweepVerdict & { readonly atMs: number }>();
  readonly #checks = new WeakMap<Tenant, Promise<string | null>>();
  #returning: Returning | null;
  #timer: ReturnType<typeof setTimeout> | undefined;
  #running: Promise<unknown> = Promise.resolve();
  readonly #stopping = new AbortController();
  /** Callbacks of the active holds, called if a full disk breaks them. */
  readonly #holds = new Set<() => void>();
  #collectedMs = 0;
  #sweptMs = Number.NEGATIVE_INFINITY;
  #sweepDueMs = performance.now() + RETURN_MS;

  /** `cluster` is null for a single node. */
  constructor(
    tenants: ReadonlyMap<string, Tenant>,
    graceMs: number,
    returning: Returning | null,
    logger: GarbageCollectorLogger,
    cluster: Pick<ClusterMember, "serves" | "settled"> | null = null,
    permit = ALWAYS,
  ) {
    this.#permit = permit;
    this.#cluster = cluster;
    this.#tenants = tenants;
    this.#graceMs = graceMs;
    this.#returning = returning;
    this.#logger = logger;
  }

  start(): void {
    const tick = (): Promise<void> =>
      this.#tick()
        .catch((error: unknown) => {
          nodeCounts.collectionFailures++;
          this.#logger.error({ err: error }, "garbage collection failed");
        })
        .then(() => {
          if (!this.#isStopped) this.start();
        });
    this.#timer = setTimeout(
      () => {
        this.#running = tick();
      },
      Math.min(TICK_MS, Math.max(1, this.#graceMs / 2)),
    );
    this.#timer.unref();
  }

  /** Call after a failover to this node, whose sessions return as after a restart. */
  expectReturning(): void {
    this.#returning = returningAtStart();
  }

  async stop(): Promise<void> {
    this.#stopping.abort();
    clearTimeout(this.#timer);
    await this.#running;
  }

  get #isStopped(): boolean {
    return this.#stopping.signal.aborted;
  }

  /** Suspends deletion until the result is called. A nearly full disk ends the hold and calls `onBroken`. */
  hold(onBroken: () => void): () => void {
    this.#holds.add(onBroken);
    return () => void this.#holds.delete(onBroken);
  }

  get isHeld(): boolean {
    return this.#holds.size > 0 || !this.#permit.mayDelete;
  }

  /** Why sweeps wait for the operator, a line for each tenant. */
  get objections(): string[] {
    return [...this.#tenants.values()].flatMap((tenant) => this.#verdicts.get(tenant)?.objection ?? []);
  }

  /** Why the tenant's metadata seems incomplete; null: it does not. Concurrent callers share one check. @throws NodeError */
  checkComplete(tenant: Tenant, graceMs = this.#graceMs): Promise<string | null> {
    const check = async (): Promise<string | null> => {
      const { objection, isProvisional } = await judgeSweep(tenant, graceMs, this.#stopping.signal).finally(() =>
        this.#checks.delete(tenant),
      );
      if (objection !== null && (this.#verdicts.get(tenant)?.objection ?? null) === null)
        this.#logger.error({ tenant: tenant.name }, objection);
      this.#verdicts.set(tenant, { objection, isProvisional, atMs: performance.now() });
      return objection;
    };
    const running = this.#checks.get(tenant) ?? check();
    this.#checks.set(tenant, running);
    return running;
  }

  async #tick(): Promise<void> {
    if (!this.#permit.mayDelete) return;
    if (this.#holds.size > 0) {
      if (!this.#isFull(HOLD_FREE_PART)) return;
      const broken = [...this.#holds];
      this.#holds.clear();
      for (const onBroken of broken) onBroken();
    }
    const isFull = this.#isFull(1 - FULL_PART);
    const now = performance.now();
    if (isFull || now - this.#collectedMs >= Math.min(INTERVAL_MAX_MS, this.#graceMs / 2)) {
      for (const tenant of this.#tenants.values()) {
        tenant.holds.endOld(isFull);
        await tenant.endRetired();
      }
      await this.collect(isFull ? Math.min(GC_GRACE_SHORT_MS, this.#graceMs) : this.#graceMs);
      this.#collectedMs = performance.now();
      nodeCounts.collectedAt = Date.now();
    }
    const forgotten = [...this.#tenants.values()].filter((tenant) => tenant.holds.hasForgotten || this.#isDueAgain(tenant));
    if (now < this.#sweepDueMs && (forgotten.length === 0 || now - this.#sweptMs < SWEEP_PAUSE_MS)) return;
    const isWhole = now >= this.#sweepDueMs;
    if (isWhole) this.#sweepDueMs = now + SWEEP_INTERVAL_MS;
    await forEachTenant(isWhole ? [...this.#tenants.values()] : forgotten, (tenant) => this.#sweep(tenant));
    this.#sweptMs = performance.now();
  }

  /** A sweep that has stopped checks again: the operator may have brought the metadata back. */
  #isDueAgain(tenant: Tenant): boolean {
    const verdict = this.#verdicts.get(tenant);
    return verdict !== undefined && verdict.objection !== null && performance.now() - verdict.atMs >= VERDICT_VALID_MS;
  }

  /** Whether any tenant's store has less than this fraction free. */
  #isFull(freePart: number): boolean {
    for (const { chunks } of this.#tenants.values()) {
      const { totalBytes, freeBytes } = chunks.space();
      if (freeBytes < freePart * totalBytes) return true;
    }
    return false;
  }

  /** Deletes the known candidates of all tenants. @returns the number of deleted chunks */
  async collect(graceMs: number): Promise<number> {
    let deleted = 0;
    await forEachTenant([...this.#tenants.values()], async (tenant) => {
      if (this.#isStopped) return;
      deleted += await this.#deleteAll(tenant, tenant.holds.takeLoose(), graceMs);
      for (const namespace of tenant.namespaces()) deleted += await this.#collectShard(tenant, namespace, graceMs);
    });
    nodeCounts.collectedChunks += deleted;
    if (deleted > 0) this.#logger.info({ deleted }, "unreferenced chunks deleted");
    return deleted;
  }

  /** The queue of `tenant.holds` is lost in a restart. So a queued chunk stays listed in its shard, which explains it to the sweep guard. */
  async #collectShard(tenant: Tenant, namespace: Namespace, graceMs: number): Promise<number> {
    const { shard } = namespace;
    const isQueued = (id: Uint8Array): boolean => tenant.holds.isQueued(id);
    let deleted = 0;
    for (let listed = 0, isMore = true; isMore && !this.#isStopped; ) {
      const ids = await shard.looseChunks(graceMs, listed + SLICE);
      isMore = ids.length === listed + SLICE;
      await tenant.quotas.collected(namespace, ids);
      const unqueued = ids.filter((id) => !isQueued(id));
      deleted += await this.#deleteAll(tenant, unqueued, graceMs);
      const staying = new Set(ids.filter(isQueued).slice(0, QUEUED_LISTED_MAX));
      // Any other chunk that was kept becomes a candidate again when its session releases it.
      await shard.forgetChunks(ids.filter((id) => !staying.has(id)));
      listed = staying.size;
    }
    return deleted;
  }

  async #deleteAll(tenant: Tenant, ids: readonly Uint8Array[], graceMs: number): Promise<number> {
    let deleted = 0;
    for (let at = 0; at < ids.length; at += SLICE) {
      const slice = ids.slice(at, at + SLICE);
      if (at > 0) await Bun.sleep(PAUSE_MS);
      const outcomes = await this.#dispose(tenant, slice, graceMs, false).catch((error: unknown) => {
        // The store is unreachable.
        for (const id of ids.slice(at)) tenant.holds.putBack(id);
        throw error;
      });
      slice.forEach((id, i) => {
        if (outcomes[i] === "gone") deleted++;
        else if (outcomes[i] === "recent") tenant.holds.putBack(id);
        else if (outcomes[i] === "expected") tenant.holds.postpone(id);
      });
    }
    return deleted;
  }

  async #sweep(tenant: Tenant): Promise<void> {
    const { holds } = tenant;
    holds.hasForgotten = false;
    const expected = holds.releasedUnnamed;
    if ((await this.checkComplete(tenant)) !== null) return;
    let deleted = 0;
    let found: ChunkInfo[] = [];
    const how = { graceMs: this.#graceMs, dryRun: false };
    for await (const page of pagesOfParts((part) => tenant.chunks.listPart(part))) {
      if (this.#isStopped) return;
      found = found.concat(page);
      if (found.length < SWEEP_SLICE) continue;
      deleted += (await this.#sweepChunks(tenant, found, how)).freedChunks;
      found = [];
    }
    deleted += (await this.#sweepChunks(tenant, found, how)).freedChunks;
    // Chunks released during this sweep count for the next one.
    if (!holds.hasForgotten) holds.releasedUnnamed = 0;
    else if (Number.isFinite(expected)) holds.releasedUnnamed -= expected;
    nodeCounts.collectedChunks += deleted;
    if (deleted > 0) this.#logger.info({ deleted, tenant: tenant.name }, "orphaned chunks deleted by a sweep");
  }

  /** Sweeps the chunks whose ids begin with the byte `part`. @throws NodeError "bad_request" if the sweep must wait for the operator */
  async sweepPart(tenant: Tenant, part: number, how: SweepOptions): Promise<GcReport> {
    if (!how.dryRun) await this.#permit.confirm();
    if (!how.dryRun && how.force !== true) {
      const known = this.#verdicts.get(tenant);
      const isValid = known !== undefined && part > 0 && performance.now() - known.atMs < VERDICT_VALID_MS;
      const objection = isValid ? known.objection : await this.checkComplete(tenant, how.graceMs);
      if (objection !== null) throw new NodeError("bad_request", objection);
    }
    let report = NO_CHUNKS;
    for await (const page of tenant.chunks.listPart(part)) report = sumReports(report, await this.#sweepChunks(tenant, page, how));
    return report;
  }

  /** Runs sweepPart for all parts. */
  async sweepAll(tenant: Tenant, how: SweepOptions): Promise<GcReport> {
    let report = NO_CHUNKS;
    for (let part = 0; part < CHUNK_PARTS; part++) report = sumReports(report, await this.sweepPart(tenant, part, how));
    if (!how.dryRun) this.#verdicts.delete(tenant);
    return report;
  }

  async #sweepChunks(tenant: Tenant, chunks: readonly ChunkInfo[], how: SweepOptions): Promise<GcReport> {
    const { graceMs, dryRun } = how;
    const report = { ...NO_CHUNKS };
    // A queued chunk is deleted later without another verdict.
    const mayQueue = !dryRun && (how.force === true || this.#verdicts.get(tenant)?.isProvisional === false);
    const ids = chunks.map(({ id }) => id);
    const outcomes = await this.#dispose(tenant, ids, graceMs, dryRun);
    chunks.forEach(({ id, bytes }, i) => {
      const outcome = outcomes[i];
      report.chunks++;
      report.bytes += bytes;
      if (outcome === "referenced" || outcome === "missing") return;
      report[outcome === "gone" ? "freedChunks" : "keptChunks"]++;
      report[outcome === "gone" ? "freedBytes" : "keptBytes"] += bytes;
      if (outcome === "recent" && mayQueue) tenant.holds.putBack(id);
      if (outcome === "expected" && mayQueue) tenant.holds.postpone(id);
    });
    return report;
  }

  /** Deletes the unneeded chunks among `ids`, except in a dry run. Each namespace is queried once for all of them. */
  async #dispose(tenant: Tenant, ids: readonly Uint8Array[], graceMs: number, dryRun: boolean): Promise<Outcome[]> {
    if (!dryRun && ids.length > 0) await this.#permit.confirm();
    using added = tenant.watchAdded();
    const { referenced, recent } = await tenant.references(ids, graceMs);
    // etcd may still refuse the delta that removed the last reference.
    await this.#cluster?.settled(tenant.name);
    const disposeOne = async (id: Uint8Array): Promise<Outcome> => {
      const name = chunkName(id);
      let outcome: Outcome = referenced.has(name) ? "referenced" : recent.has(name) ? "recent" : "gone";
      if (outcome === "gone" && (this.#isStopped || !(dryRun || this.#permit.mayDelete))) outcome = "recent";
      if (outcome === "gone") {
        outcome = "missing";
        // The callback runs while no put or commit can find the chunk.
        await tenant.chunks.delete(id, (touchedMs) => {
          outcome = added.has(name) ? "referenced" : this.#judge(tenant, id, touchedMs, graceMs);
          return outcome !== "gone" || dryRun;
        });
      }
      return outcome;
    };
    const outcomes: Outcome[] = [];
    const { deletionsAtOnce } = tenant.chunks;
    for (let at = 0; at < ids.length; at += deletionsAtOnce) {
      if (at > 0 && at % SLICE === 0) await Bun.sleep(PAUSE_MS);
      outcomes.push(...(await Promise.all(ids.slice(at, at + deletionsAtOnce).map(disposeOne))));
    }
    return outcomes;
  }

  #judge(tenant: Tenant, id: Uint8Array, touchedMs: number, graceMs: number): Outcome {
    // After a failover and back, this Tenant object no longer knows the current holds and commits.
    if (this.#cluster?.serves(tenant.name) === false || this.#tenants.get(tenant.name) !== tenant) return "held";
    if (tenant.isUnmigrated || tenant.holds.isHeld(id)) return "held";
    if (this.#holds.size > 0) return "recent";
    if (tenant.isPinned(id)) return "recent";
    const now = Date.now();
    const back = this.#returning;
    if (back !== null && now < back.untilMs && touchedMs >= back.putFromMs && touchedMs <= back.putToMs) return "recent";
    if (tenant.holds.isExpected(touchedMs)) return "expected";
    return touchedMs > now - graceMs ? "recent" : "gone";
  }
}
