/**
 * Lets any cluster node transfer a tenant's encrypted chunks to and from the object store, even if it is not the owner. The peer's
 * certificate names the tenant, and a chunk's location ties it to that tenant.
 */

import type { MaybePromise } from "../../../maybe-promise.ts";
import { NodeError } from "../../../protocol/errors.ts";
import { LEASE_MS } from "../../../protocol/limits.ts";
import type { RequestOf, ResponseOf } from "../../../protocol/messages.ts";
import { isNamespaceEpoch } from "../../../protocol/model/namespace-epochs.ts";
import type { ClientOpName, Reply } from "../../../transport/rpc-server/frame-server.ts";
import type { ChunkStore, ChunkStores, UploadRestriction } from "../../chunks/chunk-store.ts";
import type { Grant } from "../../grants/grant.ts";
import { type Copies, restrictAtReplica } from "../../grants/replica-rules.ts";
import { type LimitsStore, limitsOfNamespace } from "../../quota/limits.ts";
import { chunkReply } from "../../rpc/handlers/chunk-reply.ts";
import type { ClusterMember } from "../cluster-member.ts";

/** Only the owner replaces a corrupt chunk, because it also deletes chunks, and so can keep the two apart. */
const TENANT_UPLOAD: UploadRestriction = { isReferenced: () => false };

export interface ChunkProxyOptions {
  readonly version: string;
  readonly member: Pick<ClusterMember, "file" | "keys" | "keeping" | "deletions" | "receipts" | "revision" | "knows" | "addresses">;
  readonly stores: ChunkStores;
  /** Only the owner knows the usage that a quota limits. */
  readonly limits: Pick<LimitsStore, "of">;
}

export class ChunkProxy {
  readonly #options: ChunkProxyOptions;
  /** Separate from the owner's stores, whose cached state is valid only during its ownership. */
  readonly #stores = new Map<string, ChunkStore>();
  /** ChunkStore.hasExclusiveCreate, by tenant. */
  readonly #exclusive = new Map<string, Promise<boolean>>();

  constructor(options: ChunkProxyOptions) {
    this.#options = options;
  }

  #store(tenant: string): ChunkStore {
    const { member, stores } = this.#options;
    let store = this.#stores.get(tenant);
    if (store === undefined) {
      store = stores.of(tenant, member.deletions.namesToRead(tenant));
      this.#stores.set(tenant, store);
    }
    return store;
  }

  /** @throws NodeError "not_found" for a new tenant, which must contact its owner first */
  hello(tenant: string): ResponseOf<"hello"> {
    const { member, version } = this.#options;
    if (!member.knows(tenant)) throw new NodeError("not_found", `this node does not know tenant ${tenant} yet`);
    const { instance, start } = member.keys;
    const store = { instance, start: start.number, startId: start.id, knowsLastStart: true, namespaces: [] };
    return {
      nodeVersion: version,
      cluster: member.file.cluster,
      tenant,
      leaseMs: LEASE_MS,
      resumed: false,
      store,
      members: member.addresses,
    };
  }

  handle(
    tenant: string,
    op: ClientOpName,
    request: RequestOf<ClientOpName>,
    body: Uint8Array,
    grant: Grant | null,
    copies: Copies,
  ): MaybePromise<Reply<ClientOpName>> {
    switch (op) {
      case "ping":
      case "bye":
        return { response: {} };
      case "chunkPut":
        return this.#put(tenant, request as RequestOf<"chunkPut">, body, grant, copies);
      case "chunkGet":
        return this.#get(tenant, request as RequestOf<"chunkGet">);
      default:
        throw new NodeError("not_authorized", "a chunk connection accepts only chunk requests");
    }
  }

  async #put(
    tenant: string,
    { id }: RequestOf<"chunkPut">,
    body: Uint8Array,
    grant: Grant | null,
    copies: Copies,
  ): Promise<Reply<"chunkPut">> {
    const { member } = this.#options;
    const limits = this.#options.limits.of(tenant);
    if (grant?.scope.namespaces.every(({ ns, isWritable }) => !isWritable || limitsOfNamespace(limits, ns).bytes !== undefined) === true)
      throw new NodeError("over_quota", "the grant's namespaces have limits: only the tenant's owner accepts its chunks");
    if (limits.bytes !== undefined) throw new NodeError("over_quota", `tenant ${tenant} has a limit: only its owner accepts its chunks`);
    const allNamespaces = (): string[] => member.keeping.logs.namespaces(tenant);
    const restriction = grant === null ? TENANT_UPLOAD : restrictAtReplica(grant, copies, allNamespaces, id);
    // The tenant's own uploads too: a grant's write at the owner could land on top of one.
    const hasGrants = grant !== null || member.keys.keys(tenant).some(({ epoch }) => isNamespaceEpoch(epoch));
    if (hasGrants && !(await this.#hasExclusiveCreate(tenant)))
      throw new NodeError("over_quota", `the store has no conditional writes: only the owner accepts the chunks of tenant ${tenant}`);
    // Read before the store is checked, so that the receipt does not cover a later deletion.
    const { revision } = member;
    const { existed } = await this.#store(tenant).put(id, body, false, undefined, restriction);
    return { response: { existed, receipt: member.receipts.give(tenant, id, { revision, bytes: body.length, existed }) } };
  }

  #hasExclusiveCreate(tenant: string): Promise<boolean> {
    let probe = this.#exclusive.get(tenant);
    if (probe === undefined) {
      probe = this.#store(tenant).hasExclusiveCreate();
      this.#exclusive.set(tenant, probe);
      probe.catch(() => this.#exclusive.delete(tenant));
    }
    return probe;
  }

  async #get(tenant: string, { id, offset, length }: RequestOf<"chunkGet">): Promise<Reply<"chunkGet">> {
    return chunkReply(await this.#store(tenant).get(id, offset, length));
  }

  close(): void {
    for (const store of this.#stores.values()) store.close();
    this.#stores.clear();
  }
}
