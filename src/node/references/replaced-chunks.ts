/**
 * The chunks that a tenant's relocations have replaced. A relocation is a delta of compaction or key rotation, which no user has asked for.
 * So the space of its old chunks is only borrowed from the tenant's users (space/spare-space.ts).
 */
import type { Shard } from "#node/metadata/engine.ts";
import { chunkIdOf, chunkName } from "#node/metadata/tables/chunk-list.ts";

/** Bounds the map at about 25 MiB. */
const CHUNKS_MAX = 262_144;

export class ReplacedChunks {
  /** The size of the replaced chunks that their namespace no longer uses, until garbage collection has dealt with them. */
  garbageBytes = 0;
  /** Stored sizes by chunkName. */
  readonly #garbage = new Map<string, number>();

  has(id: Uint8Array): boolean {
    return this.#garbage.has(chunkName(id));
  }

  /** Adds those of a relocation's old chunks to `garbageBytes` that the shard counts without using them. @throws NodeError */
  async countGarbage(shard: Shard, names: Iterable<string>): Promise<void> {
    for (const { id, bytes, isCounted, isReferenced } of await shard.chunkRows([...names].map(chunkIdOf))) {
      if (isReferenced || !isCounted || bytes === null || this.#garbage.size >= CHUNKS_MAX) continue;
      this.forgetGarbage(id);
      this.#garbage.set(chunkName(id), bytes);
      this.garbageBytes += bytes;
    }
  }

  /** The chunk was deleted, or is in use again. */
  forgetGarbage(id: Uint8Array): void {
    if (this.#garbage.size === 0) return;
    const name = chunkName(id);
    this.garbageBytes -= this.#garbage.get(name) ?? 0;
    this.#garbage.delete(name);
  }
}
