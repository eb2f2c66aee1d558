/**
 * Enforces the quotas of a tenant's namespaces. A namespace uses its records, and each chunk that it or one of its snapshots references.
 * An upload names no namespace, so a chunk is charged by the commit that first references it. Mounts reserve that space beforehand, with
 * a credit for each namespace, and so can fail the write(2) that exceeds the limit.
 */
import type { MaybePromise } from "../../maybe-promise.ts";
import { NodeError } from "../../protocol/errors.ts";
import type { Delta, ResponseOf } from "../../protocol/messages.ts";
import type { ChunkStore } from "../chunks/chunk-store.ts";
import { missingChunk } from "../chunks/references/require-chunks.ts";
import type { Growth } from "../metadata/engine.ts";
import { chunkName } from "../metadata/tables/chunk-list.ts";
import type { Session } from "../sessions/session.ts";
import type { Namespace } from "../tenant/namespace-set.ts";
import { type Charge, ChunkCharges, chargedBytes, countCharges, storedBytes } from "./chunk-charges.ts";
import { limitsOfNamespace, type NamespaceLimits, type TenantLimits } from "./limits.ts";
import { type Reservation, SpaceAccount, type Usage } from "./space-account.ts";

/** Sizes of recent uploads, which spare a commit the store: about 8 MiB. */
const UPLOADS_KNOWN_MAX = 65_536;
/** Deleted chunks that are released ahead of garbage collection, in about 50 ms. */
const RELEASED_EARLY_MAX = 16_384;
/** After an early release, the next one waits this many times as long as it took. */
const RELEASE_PAUSE_FACTOR = 10;
/** The tenant's account checks the disk. */
const NO_DISK = { totalBytes: Number.MAX_SAFE_INTEGER, freeBytes: Number.MAX_SAFE_INTEGER };

export interface QuotaParts {
  readonly chunks: ChunkStore;
  readonly limits: () => TenantLimits;
  readonly namespaces: () => Namespace[];
  readonly currentName: (ns: string) => string;
  readonly recallBuffered: () => Promise<void>;
}

export interface NamespaceReservation extends Reservation {
  /** False if a chunk of the delta has since been released from the namespace, or been stored again with another size. */
  coversChunks(): boolean;
}

/** The chunks that a delta references. */
interface DeltaChunks {
  /** Not charged to the namespace yet. */
  readonly added: Charge[];
  readonly charged: Charge[];
  /** Not in the store, or corrupt. */
  readonly missing: Uint8Array[];
}

const NO_CHUNKS: DeltaChunks = { added: [], charged: [], missing: [] };

interface Quota {
  readonly account: SpaceAccount;
  /** null: the namespace has had no limit on bytes, and so is not counted. */
  charges: ChunkCharges | null;
  releaseAtMs: number;
}

export class NamespaceQuotas {
  readonly #parts: QuotaParts;
  readonly #quotas = new WeakMap<Namespace, Quota>();
  /** Stored sizes by chunkName, oldest first. */
  readonly #uploads = new Map<string, number>();
  #counting: ReturnType<typeof countCharges> | null = null;

  constructor(parts: QuotaParts) {
    this.#parts = parts;
  }

  limits({ name }: Namespace): NamespaceLimits {
    return limitsOfNamespace(this.#parts.limits(), name);
  }

  isLimited(namespace: Namespace): boolean {
    const { bytes, inodes } = this.limits(namespace);
    return bytes !== undefined || inodes !== undefined;
  }

  account(namespace: Namespace): SpaceAccount {
    return this.#quota(namespace).account;
  }

  #quota(namespace: Namespace): Quota {
    let quota = this.#quotas.get(namespace);
    if (quota === undefined) {
      const account = new SpaceAccount(
        () => `namespace ${this.#parts.currentName(namespace.name)}`,
        { space: () => NO_DISK, promised: { bytes: 0 }, isOwnDisk: false },
        () => this.limits(namespace),
        () => this.#usage(namespace),
        { count: () => namespace.leases.exclusive.holderCount, recall: this.#parts.recallBuffered },
      );
      quota = { account, charges: null, releaseAtMs: 0 };
      this.#quotas.set(namespace, quota);
    }
    return quota;
  }

  /** The ledger, once the namespace has had a limit on bytes. It is then maintained until the node stops. */
  #charges(namespace: Namespace): ChunkCharges | null {
    if (this.limits(namespace).bytes === undefined) return this.#quotas.get(namespace)?.charges ?? null;
    const quota = this.#quota(namespace);
    quota.charges ??= new ChunkCharges(namespace.shard);
    return quota.charges;
  }

  /** Synchronous once everything has been counted. Without a ledger, the bytes are those of the records only. */
  #usage(namespace: Namespace): MaybePromise<Usage> {
    const records = namespace.shard.usage();
    const charges = this.#charges(namespace);
    if (records instanceof Promise) return records.then(() => this.#usage(namespace));
    if (charges?.isCounted === false) return this.#count(charges).then(() => this.#usage(namespace));
    return { inodes: records.inodes, bytes: records.bytes + (charges?.bytes ?? 0) };
  }

  /** One listing serves all namespaces that wait for theirs. @throws NodeError */
  async #count(wanted: ChunkCharges): Promise<void> {
    const all = new Set([wanted, ...this.#parts.namespaces().flatMap((namespace) => this.#charges(namespace) ?? [])]);
    const uncounted = [...all].filter(({ isCounted }) => !isCounted);
    this.#counting ??= countCharges(this.#parts.chunks, uncounted).finally(() => {
      this.#counting = null;
    });
    const failures = await this.#counting;
    if (failures.has(wanted)) throw failures.get(wanted);
  }

  /** The usage to show. `bytes` is null for a namespace without a limit on bytes. */
  async report(namespace: Namespace): Promise<ResponseOf<"namespaceLimit">> {
    await this.#releaseDeleted(namespace);
    const used = await this.#usage(namespace);
    const { bytes = null, inodes = null } = this.limits(namespace);
    return { limits: { bytes, inodes }, used: { inodes: used.inodes, bytes: bytes === null ? null : used.bytes } };
  }

  /** Narrows the tenant's response to statfs by the namespace's limits. */
  async statfs(namespace: Namespace, session: Uint8Array, tenant: ResponseOf<"statfs">): Promise<ResponseOf<"statfs">> {
    if (!this.isLimited(namespace)) return tenant;
    await this.#releaseDeleted(namespace);
    const account = this.account(namespace);
    const { totalBytes, freeBytes } = await account.left(session);
    const freeInodes = [tenant.freeInodes, await account.freeInodes()].filter((free) => free !== null);
    return {
      totalBytes: Math.min(totalBytes, tenant.totalBytes),
      freeBytes: Math.min(freeBytes, tenant.freeBytes),
      inodes: tenant.inodes,
      freeInodes: freeInodes.length === 0 ? null : Math.min(...freeInodes),
    };
  }

  /** See the message `namespaceCredit`. @throws NodeError */
  async credit(namespace: Namespace, session: Session, bytes: number, needed: number): Promise<ResponseOf<"credit">> {
    await this.#releaseDeleted(namespace);
    return await this.account(namespace).credit(session, bytes, needed);
  }

  /** The bytes that commits can still add. Credits stay valid when the limit is lowered. @throws NodeError */
  async committableBytes(namespace: Namespace): Promise<number> {
    const used = await this.#usage(namespace);
    const { bytes: limit = Number.POSITIVE_INFINITY } = this.limits(namespace);
    return Math.max(limit - used.bytes, this.account(namespace).credits.bytes);
  }

  endCredits(session: Uint8Array): void {
    for (const namespace of this.#parts.namespaces()) this.#quotas.get(namespace)?.account.credits.end(session);
  }

  /** Makes the space of deleted files available without waiting for garbage collection. */
  async #releaseDeleted(namespace: Namespace): Promise<void> {
    const quota = this.#quotas.get(namespace);
    const startMs = performance.now();
    if (quota === undefined || quota.charges === null || startMs < quota.releaseAtMs) return;
    const ids = await namespace.shard.looseChunks(0, RELEASED_EARLY_MAX);
    await quota.charges.release(ids);
    if (ids.length === RELEASED_EARLY_MAX) quota.releaseAtMs = startMs + (performance.now() - startMs) * RELEASE_PAUSE_FACTOR;
  }

  /** Call before the shard forgets these unreferenced chunks. */
  async collected(namespace: Namespace, ids: readonly Uint8Array[]): Promise<void> {
    await this.#quotas.get(namespace)?.charges?.release(ids);
  }

  /** Call when the store has accepted a chunk. `bytes`: its encrypted size; null if it existed, and only the store knows that. */
  uploaded(id: Uint8Array, bytes: number | null): void {
    if (this.#uploads.size > 0) this.#uploads.delete(chunkName(id));
    if (bytes === null || this.#parts.limits().perNamespace === undefined) return;
    if (this.#uploads.size >= UPLOADS_KNOWN_MAX) for (const oldest of this.#uploads.keys()) if (this.#uploads.delete(oldest)) break;
    this.#uploads.set(chunkName(id), bytes);
  }

  /** Reserves a delta's growth. `stored` charges its chunks. @throws NodeError "over_quota", "missing_chunk" */
  async reserve(namespace: Namespace, session: Uint8Array, delta: Delta, growth: Growth): Promise<NamespaceReservation> {
    try {
      return await this.#reserve(namespace, session, delta, growth);
    } catch (error) {
      if (!(error instanceof NodeError && error.code === "over_quota")) throw error;
      await this.#releaseDeleted(namespace);
      return await this.#reserve(namespace, session, delta, growth);
    }
  }

  async #reserve(namespace: Namespace, session: Uint8Array, delta: Delta, growth: Growth): Promise<NamespaceReservation> {
    const charges = this.#charges(namespace);
    await this.#usage(namespace);
    const { added, charged, missing } = charges === null ? NO_CHUNKS : await this.#chunksOf(charges, delta);
    // Its upload may be in flight, and would let the commit pass without a charge.
    for (const id of missing) if (!(await namespace.shard.holdsChunk(id, 0))) throw missingChunk(id);
    const uploadedBytes = added.reduce((sum, { bytes }) => sum + bytes, 0);
    const reserved = await this.account(namespace).reserve(session, { ...growth, uploadedBytes, isBuffered: delta.isBuffered });
    const isUnchanged = ({ id, bytes }: Charge): boolean => (this.#uploadedBytes(id) ?? bytes) === bytes;
    return {
      ...reserved,
      coversChunks: () => added.every(isUnchanged) && charged.every((one) => isUnchanged(one) && charges?.bytesOf(one.id) === one.bytes),
      stored: () => {
        charges?.add(added);
        reserved.stored();
      },
    };
  }

  /** Charges those chunks of an applied delta that no reservation has covered. */
  async charge(namespace: Namespace, delta: Delta): Promise<void> {
    const charges = this.#quotas.get(namespace)?.charges ?? null;
    charges?.add((await this.#chunksOf(charges, delta)).added);
  }

  /** Whether `charge` has anything to do. */
  hasCharges(namespace: Namespace): boolean {
    return (this.#quotas.get(namespace)?.charges ?? null) !== null;
  }

  async #chunksOf(charges: ChunkCharges, { puts }: Delta): Promise<DeltaChunks> {
    const { chunks: store } = this.#parts;
    const found: DeltaChunks = { added: [], charged: [], missing: [] };
    for (const id of new Map(puts.flatMap(({ chunks }) => chunks.map((id) => [chunkName(id), id] as const))).values()) {
      const charged = charges.bytesOf(id);
      const bytes = this.#uploadedBytes(id) ?? charged;
      if (bytes > 0) found[bytes === charged ? "charged" : "added"].push({ id, bytes });
      else {
        const stored = await storedBytes(store, id);
        if (stored === null) found.missing.push(id);
        else found.added.push({ id, bytes: chargedBytes(store, stored) });
      }
    }
    return found;
  }

  /** The charge for a recent upload. */
  #uploadedBytes(id: Uint8Array): number | undefined {
    const bytes = this.#uploads.get(chunkName(id));
    return bytes === undefined ? undefined : chargedBytes(this.#parts.chunks, bytes);
  }
}
