/**
 * Lends space to background work: compaction and key rotation, whose copies exist together with the originals until those are collected.
 * Three rules keep that work from failing a user's write:
 *
 * - Its loans and its garbage together take only a share of the free space (spare-share.ts). For more, it waits for garbage collection.
 * - A tenant's quota leaves that garbage out, because a backup can delay its collection for hours.
 * - A write that is refused all the same recalls the space, and waits for it. It also waits for any garbage that only the metadata
 *   backup has kept, and for the space of silent sessions (coherence/sessions/silent-space.ts).
 *
 * A loan only paces the work, and reserves nothing: the copies pass space-account.ts like any upload. So a restart may forget the loans.
 */
import { minOf } from "#common/arrays.ts";
import { MIB } from "#common/protocol/limits.ts";
import type { RequestOf, ResponseOf } from "#common/protocol/messages.ts";
import type { Session } from "#node/coherence/sessions/session.ts";
import type { SpaceNamespace } from "./space-namespaces.ts";
import type { SpaceTenant } from "./space-tenant.ts";
import { type SpaceBound, spareBytes } from "./spare-share.ts";

/** These three bound what a paused or faulty client can keep from the work of others. */
const LOAN_MAX_BYTES = 64 * MIB;
const LOAN_MAX_MS = 60_000;
const SESSION_LOANS_MAX = 16;
/** Within this time after a loan, a mount has returned its idle credit, and has released the copies that it has not committed. */
const SETTLE_MS = 4_000;
/** For this much longer, released chunks count as such copies. By then garbage collection has deleted them, at its default grace period. */
const DISCARDED_MS = 120_000;
/** A recall stops new loans for this long. A write that still waits repeats it sooner. */
const RECALL_MS = 1_000;
/** Writes stop waiting if the space has not come back in this time, as when the store refuses deletions. */
const RECALL_MAX_MS = 45_000;
/** While a backup runs, this part of a disk is not spare. It is twice the part at which the node aborts the backup. */
const BACKUP_FREE_PART = 0.04;

/** Implemented by GarbageCollector. */
interface Collector {
  readonly isHeld: boolean;
  readonly isHeldByBackup: boolean;
  awaitsBackup(tenant: SpaceTenant): boolean;
  hasCollected(tenant: SpaceTenant, atMs: number): boolean;
  hurry(tenant: SpaceTenant): void;
}

/** Implemented by SilentSpace. */
interface SilentSessions {
  recall(tenant: string): Promise<boolean>;
  freedAtMs(tenant: string): number;
}

/** All times in this file are those of performance.now(). */
interface Loan {
  readonly session: Session;
  readonly id: number;
  readonly namespace: SpaceNamespace;
  readonly bytes: number;
  readonly endMs: number;
}

/** The background work of one tenant. */
interface Work {
  loans: Loan[];
  settledAtMs: number;
  /** The writes that have waited since the last loan. `session` made the last of them. */
  recall: { readonly session: Session; readonly firstMs: number; readonly lastMs: number } | null;
}

const bytesOf = (loans: readonly Loan[]): number => loans.reduce((sum, { bytes }) => sum + bytes, 0);

export class SpareSpace {
  readonly #tenants: ReadonlyMap<string, SpaceTenant>;
  readonly #collector: Collector;
  readonly #silent: SilentSessions;
  readonly #work = new WeakMap<SpaceTenant, Work>();
  /** When background work in a namespace last asked for a loan, or returned one. */
  readonly #askedAtMs = new WeakMap<SpaceNamespace, number>();

  constructor(tenants: ReadonlyMap<string, SpaceTenant>, collector: Collector, silent: SilentSessions) {
    this.#silent = silent;
    this.#tenants = tenants;
    this.#collector = collector;
  }

  /** See the message `spareBorrow`. @throws NodeError */
  async borrow(tenant: SpaceTenant, session: Session, request: RequestOf<"spareBorrow">): Promise<ResponseOf<"spareBorrow">> {
    const { ns, loan: id, bytes } = request;
    this.#endLoan(tenant, session, id);
    const asking = tenant.find(ns);
    if (asking !== undefined) this.#askedAtMs.set(asking, performance.now());
    if (bytes === 0) return { granted: 0, obstacle: "none" };
    const needed = Math.min(request.needed, LOAN_MAX_BYTES);
    const namespace = tenant.namespace(ns);
    const [ofTenant, ofNamespace] = await Promise.all([tenant.space.left(session.id), tenant.quotas.account(namespace).left(session.id)]);
    const work = this.#workOf(tenant);
    if (mustYield(work, session)) return { granted: 0, obstacle: "collection" };
    const disk = this.#diskBound(tenant, session);
    const bounds = [
      disk,
      { freeBytes: ofTenant.freeBytes - tenant.exemptBytes, takenBytes: this.#takenBy(tenant) },
      { freeBytes: ofNamespace.freeBytes, takenBytes: bytesOf(work.loans.filter((loan) => loan.namespace === namespace)) },
    ];
    const short = bounds.find((bound) => spareBytes(bound, needed) < needed);
    if (short !== undefined) return { granted: 0, obstacle: this.#awaitSpace(tenant, short, short === disk) };
    const granted = Math.min(bytes, LOAN_MAX_BYTES, minOf(bounds.map((bound) => spareBytes(bound, needed))));
    work.loans.push({ session, id, namespace, bytes: granted, endMs: performance.now() + LOAN_MAX_MS });
    work.recall = null;
    return { granted, obstacle: "none" };
  }

  /** See the message `spareRecall`. @returns whether space is about to come back */
  async recall(tenant: SpaceTenant, session: Session, { ns, overQuota }: RequestOf<"spareRecall">): Promise<boolean> {
    const tenants = overQuota ? [tenant] : this.#onDiskOf(tenant);
    const isFreeing = (await Promise.all(tenants.map(({ name }) => this.#silent.recall(name)))).includes(true);
    if (overQuota && this.#isFullByItself(tenant, ns)) return isFreeing;
    return tenants.map((one) => this.#recallFrom(one, session)).includes(true) || isFreeing;
  }

  /** Whether the namespace's own quota has refused a write, and it has no background work. The work of others cannot return such space. */
  #isFullByItself(tenant: SpaceTenant, ns: string): boolean {
    const namespace = tenant.find(ns);
    if (namespace === undefined || !tenant.quotas.isLimited(namespace)) return false;
    const lastMs = Math.max(tenant.space.refusedAtMs, this.#askedAtMs.get(namespace) ?? Number.NEGATIVE_INFINITY);
    return performance.now() - lastMs > LOAN_MAX_MS;
  }

  #recallFrom(tenant: SpaceTenant, session: Session): boolean {
    const [work, nowMs] = [this.#workOf(tenant), performance.now()];
    const hasDiscarded = tenant.holds.hasLoose && nowMs < work.settledAtMs + DISCARDED_MS;
    const freedAtMs = this.#silent.freedAtMs(tenant.name);
    const hasFreed = nowMs < freedAtMs + DISCARDED_MS && !this.#collector.hasCollected(tenant, freedAtMs);
    const hasGarbage = tenant.replaced.garbageBytes > 0 || hasDiscarded || hasFreed || this.#collector.awaitsBackup(tenant);
    const isCollectable = hasGarbage && !this.#collector.isHeld;
    if (work.loans.length === 0 && nowMs >= work.settledAtMs && !isCollectable) return false;
    const firstMs = work.recall !== null && nowMs - work.recall.lastMs < RECALL_MAX_MS ? work.recall.firstMs : nowMs;
    work.recall = { session, firstMs, lastMs: nowMs };
    this.#collector.hurry(tenant);
    return nowMs - firstMs < RECALL_MAX_MS;
  }

  /** Hurries garbage collection if that will help. @returns what the work is up against */
  #awaitSpace(tenant: SpaceTenant, { takenBytes }: SpaceBound, isDisk: boolean): ResponseOf<"spareBorrow">["obstacle"] {
    if (this.#collector.isHeldByBackup) return "backup";
    const isSettled = takenBytes === 0 && performance.now() >= this.#workOf(tenant).settledAtMs;
    if (isSettled || this.#collector.isHeld) return isDisk ? "disk" : "quota";
    for (const one of isDisk ? this.#onDiskOf(tenant) : [tenant]) if (one === tenant || this.#takenBy(one) > 0) this.#collector.hurry(one);
    return "collection";
  }

  #diskBound(tenant: SpaceTenant, session: Session): SpaceBound {
    const { totalBytes, freeBytes } = tenant.chunks.space();
    const promisedBytes = tenant.chunks.promised.bytes - tenant.space.credits.of(session.id);
    return {
      freeBytes: freeBytes - promisedBytes - (this.#collector.isHeldByBackup ? totalBytes * BACKUP_FREE_PART : 0),
      takenBytes: this.#onDiskOf(tenant).reduce((sum, one) => sum + this.#takenBy(one), 0),
    };
  }

  /** The tenants whose chunks share a disk or a store with this one's. */
  #onDiskOf(tenant: SpaceTenant): SpaceTenant[] {
    return [...this.#tenants.values()].filter(({ chunks }) => chunks.promised === tenant.chunks.promised);
  }

  #takenBy(tenant: SpaceTenant): number {
    return bytesOf(this.#workOf(tenant).loans) + tenant.replaced.garbageBytes;
  }

  #endLoan(tenant: SpaceTenant, session: Session, id: number): void {
    const work = this.#workOf(tenant);
    const others = work.loans.filter((loan) => loan.session !== session || loan.id !== id);
    if (others.length < work.loans.length) work.settledAtMs = performance.now() + SETTLE_MS;
    work.loans = others;
  }

  /** Returns the tenant's state, and drops the loans that have expired. */
  #workOf(tenant: SpaceTenant): Work {
    const work = this.#work.getOrInsertComputed(tenant, () => ({ loans: [], settledAtMs: Number.NEGATIVE_INFINITY, recall: null }));
    work.loans = work.loans.filter(({ session, endMs }) => !session.ended && performance.now() < endMs);
    return work;
  }
}

/** A mount's own compaction goes on while its write waits, because the write may need the space that it frees. */
function mustYield({ loans, recall }: Work, session: Session): boolean {
  if (loans.filter((loan) => loan.session === session).length >= SESSION_LOANS_MAX) return true;
  return recall !== null && recall.session !== session && performance.now() - recall.lastMs < RECALL_MS;
}
