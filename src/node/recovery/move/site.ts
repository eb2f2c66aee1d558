/** The metadata whose chunks move: a single node's (single-site.ts) or a cluster's (cluster-site.ts). */
import { CHUNK_PARTS } from "#common/protocol/limits.ts";
import type { DataDirectory } from "#node/datadir/data-directory.ts";
import type { Timeline } from "#node/datadir/timeline.ts";
import { SqliteEngine } from "#node/metadata/sqlite/engine.ts";
import { SqliteShard } from "#node/metadata/sqlite/shard.ts";
import type { TenantChunkIds } from "#node/metadata/tables/chunk-id-set.ts";
import type { CopyJournal } from "./copy-journal.ts";
import type { RawStore, StoreAddress } from "./raw-store.ts";

export interface References extends AsyncDisposable {
  /** No other chunk is referenced. */
  readonly isExact: boolean;
}

/** One that was opened for the switch has no running node. */
export interface Site extends Disposable {
  readonly cluster: string;
  readonly source: StoreAddress;
  readonly timeline: Timeline;
  /** A running single node checks its claim itself, and is ahead of `timeline`. */
  readonly isAhead: boolean;
  /** The reservation of a switch that was committed, but perhaps not finished. */
  readonly committed: string | null;
  /** For a node that finds its old store closed. */
  readonly remedy: string;
  tenants(): Promise<string[]>;
  /** See chunk-names.ts. */
  nameNumbers(tenant: string): Promise<ReadonlyMap<string, number>>;
  /** Adds the referenced chunks to `ids`. They stay in the store until the result is disposed. null: they are not known now. */
  references(ids: TenantChunkIds, journal: CopyJournal): Promise<References | null>;
  /** From one moment within this call on, nodes start only on the target. */
  commit(target: RawStore, reservation: string): Promise<void>;
}

/** Adds to `ids` the chunks of the tenants' namespaces, including snapshots and deleted namespaces that are kept. @throws NodeError */
export async function readReferences(directory: DataDirectory, tenants: readonly string[], ids: TenantChunkIds): Promise<void> {
  const engine = new SqliteEngine(directory.tenants);
  for (const tenant of tenants) {
    for (const name of [...engine.list(tenant), ...engine.retired(tenant).map(({ id }) => id)]) {
      const shard = new SqliteShard(engine.fileOf(tenant, name));
      await using _shard = { [Symbol.asyncDispose]: async () => await shard.close() };
      for (let part = 0; part < CHUNK_PARTS; part++) {
        for (let page = shard.referencedChunks(part); page.length > 0; page = shard.referencedChunks(part, page.at(-1)))
          for (const id of page) ids.of(tenant).add(id);
      }
    }
  }
}
