/**
 * Serves the metadata of snapshots from this node's copy of a namespace. A copy that has a snapshot has all of it, however far it is behind
 * the log, so no read needs the owner or etcd. For anything else, and from a corrupt copy, the response is "not_found", and the client asks
 * the owner.
 *
 * Creating, holding and deleting a snapshot go through the log, so every replica has it. Each client, also one with a grant, reads a
 * snapshot's metadata from a replica that it chooses at random.
 * It falls back to the owner if that replica is behind or corrupt. It skips the replica for 10 s if it is dead or takes more than 2 s.
 * `kiseki_node_replica_reads_total` counts a node's reads as a replica.
 */
import type { GrantScope } from "#common/pki/grant-scope.ts";
import { NodeError } from "#common/protocol/errors.ts";
import type { RequestOf } from "#common/protocol/messages.ts";
import { parseSnapshotAddress, type SnapshotReadOp } from "#common/protocol/model/snapshots.ts";
import type { HandlerTable, Reply } from "#common/transport/rpc-server/frame-server.ts";
import { ScopeError } from "#node/access/grant-access.ts";
import type { Tenants } from "#node/cluster/member.ts";
import { nodeCounts } from "#node/health/node-counts.ts";
import type { MetadataEngine } from "#node/metadata/engine.ts";
import type { ChunkClient } from "../chunk-server/chunk-authority.ts";
import { snapshotReadHandlers } from "./handlers/snapshot-reads.ts";

type Handlers = Pick<HandlerTable, SnapshotReadOp>;

const NO_BODY = new Uint8Array(0);

export class ReplicaReads {
  readonly #engine: Pick<MetadataEngine, "open">;
  readonly #tenants: Pick<Tenants, "follows">;
  /** The read handlers, by tenant. */
  readonly #handlers = new Map<string, Handlers>();

  constructor(engine: Pick<MetadataEngine, "open">, tenants: Pick<Tenants, "follows">) {
    this.#engine = engine;
    this.#tenants = tenants;
  }

  /** @throws NodeError */
  async read<O extends SnapshotReadOp>({ tenant, grant }: ChunkClient, op: O, request: RequestOf<O>): Promise<Reply<O>> {
    if (grant !== null) await this.#requireGranted(grant.scope, request.ns);
    const handlers = this.#handlers.get(tenant) ?? this.#handlersOf(tenant);
    return await handlers[op](request, NO_BODY, 0);
  }

  /** @throws NodeError "not_found" */
  async #requireGranted({ tenant, namespaces }: GrantScope, text: string): Promise<void> {
    const address = parseSnapshotAddress(text);
    const entry = namespaces.find(({ ns, snapshot }) => ns === address?.ns && (snapshot === null || snapshot === address.id));
    if (entry === undefined) throw new ScopeError("not_found", `no namespace ${text}`);
    const copy = this.#tenants.follows(tenant, entry.ns) ? await this.#engine.open(tenant, entry.ns) : null;
    if (copy === null || (await copy.state()).id.toHex() !== entry.id) throw new NodeError("not_found", `this node has no copy of ${text}`);
  }

  #handlersOf(tenant: string): Handlers {
    const handlers = snapshotReadHandlers(async (text, read) => {
      const address = parseSnapshotAddress(text);
      if (address === null || !this.#tenants.follows(tenant, address.ns))
        throw new NodeError("not_found", `this node has no copy of ${text}`);
      const reply = await (await this.#engine.open(tenant, address.ns)).inSnapshot(address.id, read);
      // This read may have been the first to meet a corrupt record.
      if (!this.#tenants.follows(tenant, address.ns)) throw new NodeError("not_found", `this node has no intact copy of ${text}`);
      nodeCounts.replicaReads++;
      return reply;
    });
    this.#handlers.set(tenant, handlers);
    return handlers;
  }
}
