/** Looks up chunks in this node's own metadata: that of a tenant which it owns, or its copies as a replica, which may be behind. */
import type { GrantedNamespace } from "../../pki/grant-scope.ts";
import { UNTIL_COLLECTED } from "../grants/grant-access.ts";
import type { Shard } from "../metadata/engine.ts";

/** null: this node has no usable copy of a live namespace of this name. */
export type ShardOf = (tenant: string, ns: string) => Promise<Shard | null>;

export class LocalReferences {
  readonly #shardOf: ShardOf;

  constructor(shardOf: ShardOf) {
    this.#shardOf = shardOf;
  }

  /** Whether one of these namespaces refers to each chunk, or did until recently. False if that is unknown. */
  async readable(
    tenant: string,
    namespaces: readonly Pick<GrantedNamespace, "ns" | "id">[],
    ids: readonly Uint8Array[],
  ): Promise<boolean[]> {
    const found = ids.map(() => false);
    for (const { ns, id: namespaceId } of namespaces) {
      if (!found.includes(false)) break;
      const shard = await this.#shardOf(tenant, ns);
      if (shard === null || (await shard.state()).id.toHex() !== namespaceId) continue;
      for (const [index, id] of ids.entries()) found[index] ||= await shard.holdsChunk(id, UNTIL_COLLECTED);
    }
    return found;
  }

  /** Whether one of these namespaces refers to the chunk now. null: unknown. */
  async isReferenced(tenant: string, names: readonly string[], id: Uint8Array): Promise<boolean | null> {
    if (names.length === 0) return null;
    for (const ns of names) {
      const shard = await this.#shardOf(tenant, ns);
      if (shard === null) return null;
      if (await shard.holdsChunk(id, 0)) return true;
    }
    return false;
  }
}
