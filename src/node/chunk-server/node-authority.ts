/** Responds to the questions of a node's chunk servers (chunk-authority.ts), in a cluster or on a single node. */
import { NodeError } from "../../protocol/errors.ts";
import { LEASE_MS } from "../../protocol/limits.ts";
import type { ResponseOf } from "../../protocol/messages.ts";
import { isNamespaceEpoch } from "../../protocol/model/namespace-epochs.ts";
import type { Receipts } from "../cluster/chunks/receipts.ts";
import type { ClusterMember } from "../cluster/cluster-member.ts";
import { namespaceOfUpload } from "../grants/grant-access.ts";
import type { MetadataEngine, Shard } from "../metadata/engine.ts";
import { type LimitsStore, limitsOfNamespace } from "../quota/limits.ts";
import type { NodeServices } from "../rpc/node-services.ts";
import type { Tenant } from "../tenant.ts";
import type { Admission, ChunkAuthority, ChunkClient, Referral, TenantFacts, Upload, UploadResult } from "./chunk-authority.ts";
import { LocalReferences } from "./local-references.ts";

/** A child whose parent is frozen stops serving after this time. */
const FACTS_VALID_MS = 1_000;
/** How soon a server asks again while the node has no lease. */
const NO_LEASE_MS = 100;
const NO_RECEIPT = new Uint8Array(0);

export interface NodeAuthorityParts {
  readonly cluster: string;
  readonly version: string;
  readonly keys: NodeServices["keys"];
  readonly limits: Pick<LimitsStore, "of">;
  readonly receipts: Receipts;
  readonly engine: Pick<MetadataEngine, "open">;
  /** The tenants that this node owns. */
  readonly tenants: ReadonlyMap<string, Tenant>;
  /** null outside a cluster. */
  readonly member: ClusterMember | null;
}

/** An upload between its admission and its result. */
interface OpenUpload extends Upload {
  readonly tenant: string;
  /** Read before the store is checked, so that the receipt does not cover a later deletion. */
  readonly revision: number;
}

export class NodeAuthority {
  readonly #parts: NodeAuthorityParts;
  readonly #references = new LocalReferences((tenant, ns) => this.#shardOf(tenant, ns));
  readonly #watchers = new Set<() => void>();
  /** TenantFacts.generation, by tenant. */
  readonly #generations = new Map<string, number>();
  /** TenantFacts.renamed, by tenant. Finding them takes a pass over all keys of the cluster. */
  readonly #renamed = new Map<string, ReadonlyMap<string, number>>();
  #lastTicket = 0;

  constructor(parts: NodeAuthorityParts) {
    this.#parts = parts;
    parts.member?.watchTenants((tenant) => this.changed(tenant));
  }

  /** Returns the authority for one chunk server. */
  open(): ChunkAuthority {
    const uploads = new Map<number, OpenUpload>();
    let onChange = (): void => {};
    const watcher = (): void => onChange();
    this.#watchers.add(watcher);
    return {
      hello: async (tenant) => this.#hello(tenant),
      facts: async (tenant) => this.#facts(tenant),
      readable: ({ scope }, ids) => this.#references.readable(scope.tenant, scope.namespaces, ids),
      admit: (client, wanted) => Promise.all(wanted.map((upload) => this.#admit(client, upload, uploads))),
      finish: async (results) => results.map((result) => this.#finish(result, uploads)),
      watch: (listener) => {
        onChange = listener;
      },
      close: () => void this.#watchers.delete(watcher),
    };
  }

  /** Call when the facts about the tenant have changed: see TenantFacts. */
  changed(tenant: string): void {
    this.#renamed.delete(tenant);
    this.#generations.set(tenant, (this.#generations.get(tenant) ?? 0) + 1);
    for (const watcher of this.#watchers) watcher();
  }

  #hello(tenant: string): ResponseOf<"hello"> {
    const { member, tenants, keys, cluster, version } = this.#parts;
    if (!(member?.knows(tenant) ?? tenants.has(tenant))) throw new NodeError("not_found", `this node does not know tenant ${tenant} yet`);
    const { instance, start } = keys;
    const store = { instance, start: start.number, startId: start.id, knowsLastStart: true, namespaces: [] };
    return { nodeVersion: version, cluster, tenant, leaseMs: LEASE_MS, resumed: false, store, members: member?.addresses ?? [] };
  }

  #facts(tenant: string): TenantFacts {
    const { member, keys } = this.#parts;
    const leaseMs = member?.leaseMs ?? Number.POSITIVE_INFINITY;
    return {
      validMs: leaseMs > 0 ? Math.min(leaseMs, FACTS_VALID_MS) : NO_LEASE_MS,
      isShredded: keys.isShredded(tenant),
      servesGrants: leaseMs > 0,
      generation: this.#generations.get(tenant) ?? 0,
      renamed: [...this.#renamedOf(tenant)],
    };
  }

  #renamedOf(tenant: string): ReadonlyMap<string, number> {
    const renamed = this.#renamed.get(tenant) ?? new Map(this.#parts.member?.renamedChunks(tenant));
    this.#renamed.set(tenant, renamed);
    return renamed;
  }

  #owned(tenant: string): Tenant | undefined {
    const { member, tenants } = this.#parts;
    return member?.serves(tenant) === false ? undefined : tenants.get(tenant);
  }

  async #shardOf(tenant: string, ns: string): Promise<Shard | null> {
    const { member, engine } = this.#parts;
    if (member?.follows(tenant, ns) === true) return await engine.open(tenant, ns);
    return this.#owned(tenant)?.find(ns)?.shard ?? null;
  }

  async #admit({ tenant, grant }: ChunkClient, upload: Upload, open: Map<number, OpenUpload>): Promise<Admission | Referral> {
    const { member, keys } = this.#parts;
    const limits = this.#parts.limits.of(tenant);
    if (grant?.scope.namespaces.every(({ ns, isWritable }) => !isWritable || limitsOfNamespace(limits, ns).bytes !== undefined) === true)
      return { reason: "the grant's namespaces have limits: only the tenant's owner accepts its chunks" };
    if (limits.bytes !== undefined) return { reason: `tenant ${tenant} has a limit: only its owner accepts its chunks` };
    let isReferenced: boolean | null = false;
    if (grant !== null) {
      const marked = namespaceOfUpload(grant.scope.namespaces, upload.id);
      const names = marked === null ? (member?.keeping.logs.namespaces(tenant) ?? this.#owned(tenant)?.names() ?? []) : [marked];
      isReferenced = (await this.#references.isReferenced(tenant, names, upload.id)) ?? (marked === null ? null : false);
    }
    if (isReferenced === null) return { reason: `this node lacks a namespace of ${tenant}: only the owner accepts this chunk` };
    const ticket = ++this.#lastTicket;
    open.set(ticket, { ...upload, tenant, revision: member?.revision ?? 0 });
    return {
      ticket,
      nameNumber: this.#renamedOf(tenant).get(upload.id.toHex()) ?? 0,
      isReferenced,
      // The tenant's own uploads too: a grant's write at the owner could land on top of one.
      needsExclusiveCreate: grant !== null || keys.keys(tenant).some(({ epoch }) => isNamespaceEpoch(epoch)),
    };
  }

  #finish({ ticket, outcome }: UploadResult, open: Map<number, OpenUpload>): Uint8Array {
    const upload = open.get(ticket);
    open.delete(ticket);
    if (upload === undefined || outcome === "failed") return NO_RECEIPT;
    const { tenant, id, revision, bytes } = upload;
    return this.#parts.receipts.give(tenant, id, { revision, bytes, existed: outcome === "existed" });
  }
}
