/**
 * What a grant may do on a chunk-only connection, at a node that does not own the tenant. Only a replica can check a read, in its own copy,
 * which may be behind. So a read that it cannot vouch for gets "not_found", and the client asks the owner.
 */
import { NodeError } from "../../protocol/errors.ts";
import type { RequestOf } from "../../protocol/messages.ts";
import { isSnapshotRead, parseSnapshotAddress } from "../../protocol/model/snapshots.ts";
import type { ClientOpName } from "../../transport/rpc-server/frame-server.ts";
import type { UploadRestriction } from "../chunks/chunk-store.ts";
import type { ReplicaReads } from "../cluster/replication/replica-reads.ts";
import type { Shard } from "../metadata/engine.ts";
import type { Grant } from "./grant.ts";
import { namespaceOfUpload, ScopeError, UNTIL_COLLECTED } from "./grant-access.ts";

export type Copies = Pick<ReplicaReads, "copyOf">;

/** Resolves if the grant allows the request. See also restrictAtReplica. @throws NodeError */
export async function requireAtReplica(grant: Grant, copies: Copies, op: ClientOpName, request: RequestOf<ClientOpName>): Promise<void> {
  const { tenant, namespaces } = grant.scope;
  const copyOf = async ({ ns, id }: (typeof namespaces)[number]): Promise<Shard | null> => {
    const shard = await copies.copyOf(tenant, ns);
    return shard !== null && (await shard.state()).id.toHex() === id ? shard : null;
  };
  if (op === "ping" || op === "bye") return;
  if (op === "chunkPut") {
    if (namespaces.some(({ isWritable }) => isWritable)) return;
    throw new ScopeError("not_authorized", "the grant is read-only");
  }
  if (op === "chunkGet") {
    const { id } = request as RequestOf<"chunkGet">;
    for (const entry of namespaces) if (await (await copyOf(entry))?.holdsChunk(id, UNTIL_COLLECTED)) return;
    throw new NodeError("not_found", `no chunk ${id.toHex()}`);
  }
  if (!isSnapshotRead(op, request)) throw new ScopeError("not_authorized", "a chunk connection accepts only chunks and snapshots");
  const { ns } = request as RequestOf<"get">;
  const address = parseSnapshotAddress(ns);
  const entry = grant.entriesOf(address?.ns ?? "").find(({ snapshot }) => snapshot === null || snapshot === address?.id);
  if (entry === undefined) throw new ScopeError("not_found", `no namespace ${ns}`);
  if ((await copyOf(entry)) === null) throw new NodeError("not_found", `this node has no copy of ${ns}`);
}

/**
 * A node without copies of all namespaces accepts only ids with the mark of the grant's own namespace.
 * @throws ScopeError; NodeError "over_quota", for which clients of all releases turn to the owner
 */
export function restrictAtReplica(grant: Grant, copies: Copies, allNamespaces: () => string[], id: Uint8Array): UploadRestriction {
  const { tenant, namespaces } = grant.scope;
  const marked = namespaceOfUpload(namespaces, id);
  if (marked !== null) return { isReferenced: async () => (await (await copies.copyOf(tenant, marked))?.holdsChunk(id, 0)) === true };
  const unknown = (): NodeError =>
    new NodeError("over_quota", `this node lacks a namespace of ${tenant}: only the owner accepts this chunk`);
  return {
    isReferenced: async () => {
      const names = allNamespaces();
      if (names.length === 0) throw unknown();
      for (const ns of names) {
        const copy = await copies.copyOf(tenant, ns);
        if (copy === null) throw unknown();
        if (await copy.holdsChunk(id, 0)) return true;
      }
      return false;
    },
  };
}
