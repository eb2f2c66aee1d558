/** A tenant's namespaces, as the accounting of space uses them. ../tenant/namespace-set.ts implements both interfaces. */
import type { EngineShard, Shard } from "#node/metadata/engine.ts";
import type { ChunkIndex } from "#node/references/chunk-index.ts";

export interface SpaceNamespace {
  readonly name: string;
  readonly shard: EngineShard;
  readonly leases: { readonly exclusive: { readonly holderCount: number } };
}

/** The shards of the live and the retired namespaces. */
export interface TenantShards {
  readonly chunkIndex: ChunkIndex;
  readonly shardCount: number;
  /** Pending while a namespace is being retired or revived, and `allShards` lacks it. */
  readonly moving: Promise<unknown> | null;
  allShards(): Shard[];
  /** `untilSec` is the end of a retired shard's retention. */
  shards(): Promise<{ name: string; untilSec: number | null; shard: EngineShard }[]>;
}
