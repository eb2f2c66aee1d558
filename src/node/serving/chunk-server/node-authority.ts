/**
 * Responds to the questions of a node's chunk servers (chunk-authority.ts), in a cluster or on a single node.
 *
 * - For a grant's read, the node asks a replica whether the grant's namespaces refer to the chunk, and the owner if the replica says no. A
 *   yes is kept for a minute.
 * - For a grant's upload, it asks a replica whether the chunk is in use, so that the grant repairs none. Both questions go in batches.
 * - For an upload under a limit on bytes, it asks the owner for an allowance, and reports its uploads: for each grant, once in 20 s, 1 GiB
 *   or 2,048 uploads.
 *
 * With --replicas 1, the owner gets all these questions. If no node can respond, the mount turns to the owner.
 */

import type { GrantedNamespace } from "#common/pki/grant-scope.ts";
import { NodeError } from "#common/protocol/errors.ts";
import { LEASE_MS } from "#common/protocol/limits.ts";
import type { OpName, ResponseOf } from "#common/protocol/messages.ts";
import { isMarked, isMarkedFor } from "#common/protocol/model/chunk-ids.ts";
import { isNamespaceEpoch } from "#common/protocol/model/namespace-epochs.ts";
import type { FairScheduler } from "#common/transport/rpc-server/fair-scheduler.ts";
import { TRAILER_BYTES } from "#node/chunks/trailer.ts";
import type { Member } from "#node/cluster/member.ts";
import type { KeyStore } from "#node/datadir/node-database.ts";
import type { MetadataEngine } from "#node/metadata/engine.ts";
import { CHUNK_CHARGE_MIN_BYTES } from "#node/metadata/tables/chunk-charges.ts";
import type { Referral } from "#node/space/held-allowance.ts";
import { type HeldAllowance, NO_OWNER } from "#node/space/held-allowance.ts";
import { type LimitsStore, limitsOfNamespace } from "#node/space/limits.ts";
import type { Tenant } from "#node/tenant/tenant.ts";
import type { Admission, ChunkAuthority, ChunkClient, GrantFacts, TenantFacts, Upload, UploadResult } from "./chunk-authority.ts";
import { ChunkLookups } from "./chunk-lookups.ts";
import { beginTurn, type RunningTurn } from "./disk-turns.ts";
import { NodeAllowances } from "./node-allowances.ts";
import type { RenewalParts } from "./renew-allowance.ts";

/** A child whose parent is frozen stops serving after this time. */
const FACTS_VALID_MS = 1_000;
/** How soon a server asks again while the node has no lease. */
const NO_LEASE_MS = 100;
const NO_RECEIPT = new Uint8Array(0);
const UNKNOWN_REFERENCES: Referral = { reason: "this node cannot check the chunk: only the tenant's owner accepts it", isLasting: false };

export interface NodeAuthorityParts extends RenewalParts {
  readonly cluster: string;
  readonly version: string;
  readonly keys: KeyStore;
  readonly limits: Pick<LimitsStore, "of">;
  readonly scheduler: FairScheduler;
  readonly engine: Pick<MetadataEngine, "open">;
  /** The tenants that this node owns. */
  readonly tenants: ReadonlyMap<string, Tenant>;
  readonly member: Member;
}

/** An upload between its admission and its result. */
interface OpenUpload extends Upload {
  readonly tenant: string;
  /** Read before the store is checked, so that the receipt does not cover a later deletion. */
  readonly revision: number;
  /** The allowance that covers the upload, or null if no quota applies. */
  readonly allowance: HeldAllowance | null;
  /** The upload's turn on the disk, or null if the store needs no turns. */
  readonly running: RunningTurn | null;
}

/** The uploads of one chunk server, by ticket. */
interface OpenUploads {
  readonly byTicket: Map<number, OpenUpload>;
  isClosed: boolean;
}

export class NodeAuthority {
  readonly #parts: NodeAuthorityParts;
  readonly #lookups: ChunkLookups;
  readonly #allowances: NodeAllowances;
  readonly #watchers = new Set<() => void>();
  /** TenantFacts.generation, by tenant. */
  readonly #generations = new Map<string, number>();
  /** TenantFacts.renamed, by tenant. Finding them takes a pass over all keys of a cluster. A single node's map follows its changes. */
  readonly #renamed = new Map<string, ReadonlyMap<string, number>>();
  #lastTicket = 0;

  constructor(parts: NodeAuthorityParts) {
    this.#parts = parts;
    const owned = (tenant: string): Tenant | undefined => this.#owned(tenant);
    this.#lookups = new ChunkLookups({ ...parts, owned });
    this.#allowances = new NodeAllowances({ ...parts, owned });
    parts.member.peers.serveChunks({
      changed: (tenant) => this.changed(tenant),
      lookUp: (lookup) => this.#timed(lookup.tenant, "chunkLookup", () => this.#lookups.here(lookup)),
      renew: (request) => this.#timed(request.tenant, "allowanceRenew", () => this.#allowances.renew(request)),
      giveBack: (request) => this.#allowances.giveBack(request),
    });
  }

  /** The owner counts another node's request like those of the tenant's clients. */
  async #timed<T>(tenant: string, op: OpName, work: () => Promise<T>): Promise<T> {
    const startMs = performance.now();
    let code: string | null = null;
    try {
      return await work();
    } catch (error) {
      code = error instanceof NodeError ? error.code : "internal";
      throw error;
    } finally {
      this.#owned(tenant)
        ?.times.of(op)
        .ended(performance.now() - startMs, code);
    }
  }

  /** Returns the authority for one chunk server. */
  open(): ChunkAuthority {
    const uploads = { byTicket: new Map<number, OpenUpload>(), isClosed: false };
    let onChange = (): void => {};
    const watcher = (): void => onChange();
    this.#watchers.add(watcher);
    return {
      hello: async (tenant) => this.#hello(tenant),
      facts: async (tenant) => this.#facts(tenant),
      readable: (grant, ids) => this.#readable(grant, ids),
      admit: (client, wanted) => this.#admit(client, wanted, uploads),
      finish: async (results) => results.map((result) => this.#finish(result, uploads)),
      watch: (listener) => {
        onChange = listener;
      },
      close: () => {
        this.#watchers.delete(watcher);
        uploads.isClosed = true;
        for (const ticket of uploads.byTicket.keys()) this.#finish({ ticket, outcome: "failed" }, uploads);
      },
    };
  }

  stop(): void {
    this.#allowances.stop();
  }

  /** Call when the facts about the tenant have changed: see TenantFacts. */
  changed(tenant: string): void {
    this.#renamed.delete(tenant);
    this.#generations.set(tenant, (this.#generations.get(tenant) ?? 0) + 1);
    for (const watcher of this.#watchers) watcher();
  }

  #hello(tenant: string): ResponseOf<"hello"> {
    const { member, keys, cluster, version } = this.#parts;
    if (!member.tenants.knows(tenant)) throw new NodeError("not_found", `this node does not know tenant ${tenant} yet`);
    const { instance, start } = keys;
    const store = { instance, start: start.number, startId: start.id, knowsLastStart: true, namespaces: [] };
    return { nodeVersion: version, cluster, tenant, leaseMs: LEASE_MS, resumed: false, store, members: member.nodes.addresses };
  }

  #facts(tenant: string): TenantFacts {
    const { member, keys } = this.#parts;
    const leaseMs = member.lease.remainingMs;
    return {
      validMs: leaseMs > 0 ? Math.min(leaseMs, FACTS_VALID_MS) : NO_LEASE_MS,
      isShredded: keys.isShredded(tenant),
      servesGrants: leaseMs > 0,
      generation: this.#generations.get(tenant) ?? 0,
      renamed: [...this.#renamedOf(tenant)],
    };
  }

  #renamedOf(tenant: string): ReadonlyMap<string, number> {
    const renamed = this.#renamed.get(tenant) ?? this.#parts.member.ledgers.renamedChunks(tenant);
    this.#renamed.set(tenant, renamed);
    return renamed;
  }

  #owned(tenant: string): Tenant | undefined {
    const { member, tenants } = this.#parts;
    return member.routing.serves(tenant) ? tenants.get(tenant) : undefined;
  }

  /** A replica that is behind may still have a namespace that this node knows to be deleted. */
  #liveEntries({ scope }: GrantFacts): GrantedNamespace[] {
    return scope.namespaces.filter(({ ns, id }) => this.#parts.member.tenants.isLive(scope.tenant, ns, id));
  }

  async #readable(grant: GrantFacts, ids: readonly Uint8Array[]): Promise<boolean[]> {
    const namespaces = this.#liveEntries(grant);
    if (namespaces.length === 0) return ids.map(() => false);
    const found = await this.#lookups.anywhere({ tenant: grant.scope.tenant, namespaces, isCurrent: false, ids: [...ids] }, true);
    return found.map((isFound) => isFound === true);
  }

  /** Admission.isReferenced for each upload; null: unknown. Only the namespace of its mark can refer to a marked id. */
  async #referenced(
    tenant: string,
    writable: readonly GrantedNamespace[],
    uploads: readonly Upload[],
  ): Promise<Map<Upload, boolean | null>> {
    const results = new Map<Upload, boolean | null>();
    const groups = Map.groupBy(uploads, ({ id }) => (isMarked(id) ? writable.find(({ ns }) => isMarkedFor(id, ns)) : null));
    const lookUp = async ([entry, group]: [GrantedNamespace | null | undefined, Upload[]]): Promise<void> => {
      if (entry === undefined || writable.length === 0) return;
      const lookup = { tenant, namespaces: entry === null ? [] : [entry], isCurrent: true, ids: group.map(({ id }) => id) };
      const found = await this.#lookups.anywhere(lookup, false);
      for (const [at, upload] of group.entries()) results.set(upload, found[at] ?? null);
    };
    await Promise.all([...groups].map(lookUp));
    return results;
  }

  async #admit(client: ChunkClient, uploads: readonly Upload[], open: OpenUploads): Promise<(Admission | Referral)[]> {
    const { keys } = this.#parts;
    const { tenant, grant } = client;
    const writable = grant && (await this.#writableEntries(grant));
    const referenced = writable && (await this.#referenced(tenant, writable, uploads));
    const limits = this.#parts.limits.of(tenant);
    const isLimited = limits.bytes !== undefined || writable?.every(({ ns }) => limitsOfNamespace(limits, ns).bytes !== undefined) === true;
    // The tenant's own uploads too: a grant's write at the owner could land on top of one.
    const needsExclusiveCreate = grant !== null || keys.keys(tenant).some(({ epoch }) => isNamespaceEpoch(epoch));
    const admitOne = async (upload: Upload): Promise<Admission | Referral> => {
      const isReferenced = referenced === null ? false : (referenced.get(upload) ?? null);
      if (isReferenced === null) return UNKNOWN_REFERENCES;
      const allowance = isLimited ? this.#allowances.of(client) : null;
      if (isLimited && allowance === null) return NO_OWNER;
      const referral = (await allowance?.admit(chargeOf(upload))) ?? null;
      if (referral !== null) return referral;
      // The turn comes last, because the renewal of an allowance may wait for a chunk's lock.
      const running = await beginTurn(this.#owned(tenant), this.#parts.sessions, client, upload);
      if (running !== null && "reason" in running) {
        allowance?.finish(chargeOf(upload), null);
        return running;
      }
      const ticket = ++this.#lastTicket;
      open.byTicket.set(ticket, { ...upload, tenant, revision: this.#parts.member.ledgers.revision, allowance, running });
      if (open.isClosed) this.#finish({ ticket, outcome: "failed" }, open);
      if (running !== null) return { ticket, nameNumber: 0, isReferenced, needsExclusiveCreate: false, turn: running.turn };
      return { ticket, nameNumber: this.#renamedOf(tenant).get(upload.id.toHex()) ?? 0, isReferenced, needsExclusiveCreate };
    };
    return await Promise.all(uploads.map(admitOne));
  }

  /** The grant's writable namespaces, without deleted namespaces, which have no limits any more. */
  #writableEntries({ scope }: GrantFacts): Promise<GrantedNamespace[]> {
    const writable = scope.namespaces.filter(({ isWritable }) => isWritable);
    return this.#parts.member.tenants.existing(scope.tenant, writable);
  }

  #finish({ ticket, outcome }: UploadResult, open: OpenUploads): Uint8Array {
    const upload = open.byTicket.get(ticket);
    if (upload === undefined) return NO_RECEIPT;
    open.byTicket.delete(ticket);
    const { tenant, session, id, revision, bytes, allowance, running } = upload;
    running?.end(outcome);
    const stored = { revision, bytes, existed: outcome === "existed" };
    const receipt = outcome === "failed" ? NO_RECEIPT : this.#parts.receipts.give(tenant, id, stored);
    allowance?.finish(chargeOf(upload), outcome === "created" ? { session, id: id.slice(), receipt } : null);
    return receipt;
  }
}

/** The most that a quota counts for the upload. */
function chargeOf({ bytes }: Upload): number {
  return Math.max(bytes + TRAILER_BYTES, CHUNK_CHARGE_MIN_BYTES);
}
