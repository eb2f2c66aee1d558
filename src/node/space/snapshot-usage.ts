/**
 * Counts the bytes that deleting all snapshots would free: the replaced records that they keep, and the chunks that nothing else references.
 * The count reads every such record, so a tenant has one at a time, and it can outlast its request.
 */
import { withTimeout } from "#common/async/timeout.ts";
import type { ResponseOf } from "#common/protocol/messages.ts";
import type { HistoryUsage, Shard } from "#node/metadata/engine.ts";
import { chargedBytes } from "#node/metadata/tables/chunk-charges.ts";
import { chunkIdOf } from "#node/metadata/tables/chunk-list.ts";
import { unlessCorrupt } from "#node/metadata/tables/errors.ts";
import type { NamespaceSet } from "#node/tenant/namespace-set.ts";
import type { ChunkRecount } from "./chunk-recount.ts";

/** A request waits this long for the count: half of the time that `kiseki quota` gives a mount. */
const WAIT_MS = 5_000;
/** A count that has outlasted its request serves the next one within this time. */
const LATE_VALID_MS = 600_000;
/** Chunks that are looked up in a shard between two turns of the event loop: about a millisecond. */
const STEP_CHUNKS = 256;

type Usage = ResponseOf<"snapshotUsage">;

export class SnapshotUsage {
  readonly #namespaces: Pick<NamespaceSet, "shards">;
  readonly #recount: Pick<ChunkRecount, "sized">;
  /** Running, or finished and not yet returned. */
  #count: Promise<Usage> | null = null;
  #validUntilMs = 0;

  constructor(namespaces: Pick<NamespaceSet, "shards">, recount: Pick<ChunkRecount, "sized">) {
    this.#namespaces = namespaces;
    this.#recount = recount;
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
    try {
      return await withTimeout(count, WAIT_MS, (): Usage => ({ bytes: null, namespaces: [] }));
    } finally {
      if (this.#count === count && Number.isFinite(this.#validUntilMs)) this.#count = null;
    }
  }

  async #countShard(shard: Shard): Promise<HistoryUsage> {
    if ((await shard.snapshots()).length > 0) await this.#recount.sized(shard);
    return await shard.historyUsage();
  }

  async #countAll(): Promise<Usage> {
    const shards = [];
    for (const { name, untilSec, shard } of await this.#namespaces.shards()) {
      // The snapshots of a deleted namespace cannot be deleted.
      const usage =
        untilSec === null ? await unlessCorrupt(() => this.#countShard(shard)) : { recordBytes: 0, chunks: new Map<string, number>() };
      if (usage !== null) shards.push({ ns: name, shard, ...usage });
    }
    const freed = new Map(shards.flatMap(({ chunks }) => [...chunks]));
    for (const { shard, chunks } of shards) await unlessCorrupt(() => removeReferenced(freed, shard, chunks));
    const stored = (sum: number, bytes: number): number => sum + bytes;
    const charged = (sum: number, bytes: number): number => sum + chargedBytes(bytes);
    const keeping = shards.filter(({ recordBytes }) => recordBytes > 0);
    return {
      bytes: keeping.reduce((sum, { recordBytes }) => sum + recordBytes, freed.values().reduce(stored, 0)),
      namespaces: keeping.map(({ ns, recordBytes, chunks }) => ({ ns, bytes: chunks.values().reduce(charged, recordBytes) })),
    };
  }
}

/** Removes from `names` the chunks that the shard references, other than those in `except`. */
async function removeReferenced(names: Map<string, number>, shard: Shard, except: ReadonlyMap<string, number>): Promise<void> {
  let looked = 0;
  for (const name of names.keys()) {
    if (!except.has(name) && (await shard.holdsChunk(chunkIdOf(name), 0))) names.delete(name);
    if (++looked % STEP_CHUNKS === 0) await new Promise((resolve) => setImmediate(resolve));
  }
}
