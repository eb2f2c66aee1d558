/**
 * Finds out whether namespaces refer to chunks. The owner looks at its own metadata, and a replica at its copies, which may be behind.
 * Any other node asks the replicas in turn. The owner is asked last, because it has all other work of the tenant.
 */

import { discard } from "#common/discard.ts";
import type { ChunkLookup, LookupResult } from "#common/protocol/messages.ts";
import type { FairScheduler } from "#common/transport/rpc-server/fair-scheduler.ts";
import { UNTIL_COLLECTED } from "#node/access/grant-access.ts";
import type { Member } from "#node/cluster/member.ts";
import type { MetadataEngine, Shard } from "#node/metadata/engine.ts";
import type { Tenant } from "#node/tenant/tenant.ts";

interface LookupParts {
  readonly engine: Pick<MetadataEngine, "open">;
  readonly scheduler: FairScheduler;
  readonly member: Pick<Member, "nodes" | "peers" | "tenants">;
  /** The tenant, or undefined if this node is not its owner. */
  owned(tenant: string): Tenant | undefined;
}

export class ChunkLookups {
  readonly #parts: LookupParts;
  #turn = 0;

  constructor(parts: LookupParts) {
    this.#parts = parts;
  }

  /** Asks no other node. */
  async here({ tenant, namespaces, isCurrent, ids }: ChunkLookup): Promise<LookupResult> {
    const { member, scheduler } = this.#parts;
    const queue = scheduler.tenantQueue(tenant);
    const entries = namespaces.length > 0 ? namespaces : member.tenants.namespaces(tenant).map((ns) => ({ ns, id: null }));
    let found = ids.map(() => false);
    let isComplete = entries.length > 0;
    for (const entry of entries) {
      if (!found.includes(false)) break;
      try {
        const shard = await this.#shardOf(tenant, entry.ns);
        if (shard === null || (entry.id !== null && (await shard.state()).id.toHex() !== entry.id)) isComplete = false;
        else {
          await queue.ready();
          const graceMs = isCurrent ? 0 : UNTIL_COLLECTED;
          found = await Promise.all(queue.run(() => ids.map((id, at) => found[at] || shard.holdsChunk(id, graceMs))));
        }
      } catch (error) {
        // The shard is corrupt, or was closed by a deletion or a failover. It reports that itself.
        discard(error);
        isComplete = false;
      }
    }
    return { found, isComplete };
  }

  async #shardOf(tenant: string, ns: string): Promise<Shard | null> {
    const { member, engine, owned } = this.#parts;
    if (member.tenants.follows(tenant, ns)) return await engine.open(tenant, ns);
    return owned(tenant)?.find(ns)?.shard ?? null;
  }

  /**
   * Whether each chunk is referenced, or null if that is unknown. With `isExact`, only the owner's "no" counts, because a replica may lack
   * the newest references.
   */
  async anywhere(lookup: ChunkLookup, isExact: boolean): Promise<(boolean | null)[]> {
    const { member, owned } = this.#parts;
    const local = await this.here(lookup);
    const results = local.found.map((isFound) => isFound || (local.isComplete ? false : null));
    if (owned(lookup.tenant) !== undefined) return results;
    const { owner, replicas } = member.nodes.routeOf(lookup.tenant);
    const first = this.#turn++ % Math.max(1, replicas.length);
    let hasCopy = local.isComplete;
    for (const address of [...replicas.slice(first), ...replicas.slice(0, first), ...(owner === null ? [] : [owner])]) {
      const open = results.flatMap((result, at) => (result === null || (isExact && !result) ? at : []));
      if (open.length === 0) break;
      if (hasCopy && address !== owner) continue;
      const ids = open.map((at) => lookup.ids[at] as Uint8Array);
      // The node may be down.
      const remote = await member.peers.call(address, "chunkLookup", { ...lookup, ids }).catch((error: unknown) => discard(error) ?? null);
      if (remote?.found.length !== ids.length) continue;
      hasCopy ||= remote.isComplete;
      for (const [i, at] of open.entries()) if (remote.found[i] === true || remote.isComplete) results[at] = remote.found[i] === true;
    }
    return results;
  }
}
