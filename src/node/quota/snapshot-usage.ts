/**
 * Counts the bytes that deleting all snapshots would free: the replaced records that they keep, and the chunks that nothing else references.
 * The count reads every such record, so a tenant has one at a time, and it can outlast its request.
 */
import type { ResponseOf } from "../../protocol/messages.ts";
import type { ChunkStore } from "../chunks/chunk-store.ts";
import type { Shard } from "../metadata/engine.ts";
import { chunkIdOf, chunkName } from "../metadata/tables/chunk-list.ts";
import type { NamespaceSet } from "../tenant/namespace-set.ts";
import { chargedBytes, storedBytes } from "./chunk-charges.ts";

/** A request waits this long for the count: half of the time that `kiseki quota` gives a mount. */
const WAIT_MS = 5_000;
/** A count that has outlasted its request serves the next one within this time. */
const LATE_VALID_MS = 600_000;
/** For more chunks than this in one part of the store, a listing is cheaper than a read of each. */
const READS_PER_PART_MAX = 64;
/** Chunks that are looked up in a shard between two turns of the event loop: about a millisecond. */
const STEP_CHUNKS = 256;

type Usage = ResponseOf<"snapshotUsage">;

export class SnapshotUsage {
  readonly #namespaces: Pick<NamespaceSet, "shards">;
  readonly #chunks: ChunkStore;
  /** Running, or finished and not yet returned. */
  #count: Promise<Usage> | null = null;
  #validUntilMs = 0;

  constructor(namespaces: Pick<NamespaceSet, "shards">, chunks: ChunkStore) {
    this.#namespaces = namespaces;
    this.#chunks = chunks;
  }

  /** @throws NodeError */
  async report(): Promise<Usage> {
    if (this.#count === null || performance.now() > this.#validUntilMs) {
      this.#validUntilMs = Number.POSITIVE_INFINITY;
      this.#count = this.#countAll().finally(() => {
        this.#validUntilMs = performance.now() + LATE_VALID_MS;
      });
    }
    const count = this.#count;
    const late = Promise.withResolvers<Usage>();
    const timer = setTimeout(late.resolve, WAIT_MS, { bytes: null, namespaces: [] });
    try {
      return await Promise.race([count, late.promise]);
    } finally {
      clearTimeout(timer);
      if (this.#count === count && Number.isFinite(this.#validUntilMs)) this.#count = null;
    }
  }

  async #countAll(): Promise<Usage> {
    const shards = [];
    for (const { name, untilSec, shard } of await this.#namespaces.shards()) {
      // The snapshots of a deleted namespace cannot be deleted.
      const usage = untilSec === null ? await shard.historyUsage() : { recordBytes: 0, chunks: new Set<string>() };
      shards.push({ ns: name, shard, ...usage });
    }
    const freed = new Set(shards.flatMap(({ chunks }) => [...chunks]));
    const sizes = await this.#sizesOf(freed);
    const sizesOf = (names: ReadonlySet<string>): number[] => [...names].flatMap((name) => sizes.get(name) ?? []);
    const stored = (sum: number, bytes: number): number => sum + bytes + this.#chunks.extraBytes;
    const charged = (sum: number, bytes: number): number => sum + chargedBytes(this.#chunks, bytes);
    for (const { shard, chunks } of shards) await removeReferenced(freed, shard, chunks);
    const keeping = shards.filter(({ recordBytes }) => recordBytes > 0);
    return {
      bytes: keeping.reduce((sum, { recordBytes }) => sum + recordBytes, sizesOf(freed).reduce(stored, 0)),
      namespaces: keeping.map(({ ns, recordBytes, chunks }) => ({ ns, bytes: sizesOf(chunks).reduce(charged, recordBytes) })),
    };
  }

  /** Encrypted sizes by chunkName. A lost chunk has none. */
  async #sizesOf(names: ReadonlySet<string>): Promise<Map<string, number>> {
    const chunks = this.#chunks;
    const sizes = new Map<string, number>();
    for (const [part, own] of Map.groupBy(names, (name) => name.charCodeAt(0))) {
      const found =
        own.length > READS_PER_PART_MAX
          ? (await Array.fromAsync(chunks.listPart(part))).flat()
          : await Promise.all(own.map(chunkIdOf).map(async (id) => ({ id, bytes: await storedBytes(chunks, id) })));
      for (const { id, bytes } of found) if (bytes !== null && names.has(chunkName(id))) sizes.set(chunkName(id), bytes);
    }
    return sizes;
  }
}

/** Removes from `names` the chunks that the shard references, other than those in `except`. */
async function removeReferenced(names: Set<string>, shard: Shard, except: ReadonlySet<string>): Promise<void> {
  let looked = 0;
  for (const name of names) {
    if (!except.has(name) && (await shard.holdsChunk(chunkIdOf(name), 0))) names.delete(name);
    if (++looked % STEP_CHUNKS === 0) await new Promise((resolve) => setImmediate(resolve));
  }
}
