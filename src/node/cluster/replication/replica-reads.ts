/**
 * Serves the metadata of snapshots from this node's copy of a namespace. A copy that has a snapshot has all of it, however far it is behind
 * the log, so no read needs the owner or etcd. For anything else, and from a corrupt copy, the response is "not_found", and the client asks
 * the owner.
 */
import type { MaybePromise } from "../../../maybe-promise.ts";
import { NodeError } from "../../../protocol/errors.ts";
import type { RequestOf } from "../../../protocol/messages.ts";
import { parseSnapshotAddress, type SnapshotReadOp } from "../../../protocol/model/snapshots.ts";
import type { HandlerTable, Reply } from "../../../transport/rpc-server/frame-server.ts";
import type { MetadataEngine, Shard } from "../../metadata/engine.ts";
import { nodeCounts } from "../../monitoring/node-counts.ts";
import { snapshotReadHandlers } from "../../rpc/handlers/snapshot-reads.ts";
import type { ClusterMember } from "../cluster-member.ts";

type Handlers = Pick<HandlerTable, SnapshotReadOp>;

export class ReplicaReads {
  readonly #engine: Pick<MetadataEngine, "open">;
  readonly #member: Pick<ClusterMember, "follows">;
  /** By tenant. */
  readonly #handlers = new Map<string, Handlers>();

  constructor(engine: Pick<MetadataEngine, "open">, member: Pick<ClusterMember, "follows">) {
    this.#engine = engine;
    this.#member = member;
  }

  handle<O extends SnapshotReadOp>(tenant: string, op: O, request: RequestOf<O>, body: Uint8Array, id: number): MaybePromise<Reply<O>> {
    const handlers = this.#handlers.get(tenant) ?? this.#handlersOf(tenant);
    return handlers[op](request, body, id);
  }

  /** null: this node is no replica, or has no usable copy. */
  async copyOf(tenant: string, namespace: string): Promise<Shard | null> {
    return this.#member.follows(tenant, namespace) ? await this.#engine.open(tenant, namespace) : null;
  }

  #handlersOf(tenant: string): Handlers {
    const handlers = snapshotReadHandlers(async (text, read) => {
      const address = parseSnapshotAddress(text);
      if (address === null || !this.#member.follows(tenant, address.ns))
        throw new NodeError("not_found", `this node has no copy of ${text}`);
      const reply = await (await this.#engine.open(tenant, address.ns)).inSnapshot(address.id, read);
      // This read may have been the first to meet a corrupt record.
      if (!this.#member.follows(tenant, address.ns)) throw new NodeError("not_found", `this node has no intact copy of ${text}`);
      nodeCounts.replicaReads++;
      return reply;
    });
    this.#handlers.set(tenant, handlers);
    return handlers;
  }
}
