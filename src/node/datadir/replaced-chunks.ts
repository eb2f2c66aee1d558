/** During a migration, unconverted records can name a shared chunk that is already deleted. Its re-encrypted copy has the data. */
import { migratedChunkId } from "#common/protocol/model/migration.ts";
import type { ChunkIdSet } from "#node/metadata/tables/chunk-id-set.ts";

/** Of the chunks that a tenant's records name, removes those whose re-encrypted copy a record names too. */
export function removeReplacedChunks(referenced: ChunkIdSet): void {
  for (const id of referenced) if (referenced.has(migratedChunkId(id))) referenced.delete(id);
}
