/**
 * Counts the bytes that deleting all snapshots would free: the replaced records that they keep, and the chunks that nothing else references.
 * The count reads every such record, so a tenant has one at a time, and it can outlast its request.
 * It opens only the namespaces whose snapshots keep something, and those that may share a chunk with them.
 */
import { setImmediate as nextTurn } from "node:timers/promises";
import { withTimeout } from "#common/async/timeout.ts";
import type { ResponseOf } from "#common/protocol/messages.ts";
import type { EngineShard, HistoryUsage, Shard } from "#node/metadata/engine.ts";
import { chargedBytes } from "#node/metadata/tables/chunk-charges.ts";
import { chunkIdOf, chunkName } from "#node/metadata/tables/chunk-list.ts";
import { unlessCorrupt } from "#node/metadata/tables/errors.ts";
import type { ChunkRecount } from "./chunk-recount.ts";
import type { TenantShards } from "./space-namespaces.ts";

/** A request waits this long for the count: half of the time that `kiseki quota` gives a mount. */
const WAIT_MS = 5_000;
/** A count that has outlasted its request serves the next one within this time. */
const LATE_VALID_MS = 600_000;
/** Chunks that are looked up in a shard between two turns of the event loop: about a millisecond. */
const STEP_CHUNKS = 256;
/** A shard's count is kept if it has at most so many chunks, some 10 KiB. With more, counting takes longer than opening the shard. */
const CACHED_CHUNKS_MAX = 128;
const NOTHING_RETAINED: HistoryUsage = { recordBytes: 0, chunks: new Map() };

type Usage = ResponseOf<"snapshotUsage">;

export class SnapshotUsage {
  readonly #namespaces: TenantShards;
  readonly #recount: Pick<ChunkRecount, "sized">;
  /** The count that is running, or is finished and not yet returned. It is null if there is none. */
  #count: Promise<Usage> | null = null;
  #validUntilMs = 0;
  /** Each count is valid while its shard has the same `state`. */
  readonly #cached = new WeakMap<Shard, { readonly state: unknown; readonly usage: HistoryUsage }>();

  constructor(namespaces: TenantShards, recount: Pick<ChunkRecount, "sized">) {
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

  async #countShard(shard: EngineShard): Promise<HistoryUsage> {
    const totals = shard.totals() ?? (await shard.summary()).totals;
    // An open shard may still be adding up the history of an earlier release.
    if (totals.snapshots === 0 || (totals.retainedBytes === 0 && shard.isAtRest)) return NOTHING_RETAINED;
    const state = [totals, this.#namespaces.chunkIndex.versionOf(shard)];
    const cached = this.#cached.get(shard);
    if (cached !== undefined && Bun.deepEquals(cached.state, state)) return cached.usage;
    await this.#recount.sized(shard);
    const usage = await shard.historyUsage();
    if (usage.chunks.size <= CACHED_CHUNKS_MAX) this.#cached.set(shard, { state, usage });
    return usage;
  }

  async #countAll(): Promise<Usage> {
    const shards = [];
    for (const { name, untilSec, shard } of await this.#namespaces.shards()) {
      // The snapshots of a deleted namespace cannot be deleted.
      const usage = untilSec === null ? await unlessCorrupt(() => this.#countShard(shard)) : NOTHING_RETAINED;
      if (usage !== null) shards.push({ ns: name, shard, ...usage });
    }
    const freed = new Map(shards.flatMap(({ chunks }) => [...chunks]));
    const retainedBy = new Map<Shard, HistoryUsage["chunks"]>(shards.map(({ shard, chunks }) => [shard, chunks]));
    for await (const { shard, ids } of this.#namespaces.chunkIndex.locate([...freed.keys()].map(chunkIdOf))) {
      // Every referenced chunk is charged, so a shard without a charge need not be opened.
      const sums = shard.totals()?.sums;
      if (sums?.isSized === true && sums.chargedBytes === 0) continue;
      await unlessCorrupt(() => removeReferenced(freed, shard, ids, retainedBy.get(shard)));
    }
    const stored = (sum: number, bytes: number): number => sum + bytes;
    const charged = (sum: number, bytes: number): number => sum + chargedBytes(bytes);
    const keeping = shards.filter(({ recordBytes }) => recordBytes > 0);
    return {
      bytes: keeping.reduce((sum, { recordBytes }) => sum + recordBytes, freed.values().reduce(stored, 0)),
      namespaces: keeping.map(({ ns, recordBytes, chunks }) => ({ ns, bytes: chunks.values().reduce(charged, recordBytes) })),
    };
  }
}

/** Removes from `names` those of `ids` that the shard references, other than those in `except`. */
async function removeReferenced(
  names: Map<string, number>,
  shard: Shard,
  ids: readonly Uint8Array[],
  except?: ReadonlyMap<string, number>,
): Promise<void> {
  let looked = 0;
  for (const id of ids) {
    const name = chunkName(id);
    if (names.has(name) && except?.has(name) !== true && (await shard.holdsChunk(id, 0))) names.delete(name);
    if (++looked % STEP_CHUNKS === 0) await nextTurn();
  }
}
