/** One collection of a tenant's known candidates: the chunks that sessions have released, and those that its shards list as loose. */
import { batchesOf } from "../../batches.ts";
import { chunkName } from "../metadata/tables/chunk-list.ts";
import type { Namespace } from "../tenant/namespace-set.ts";
import type { Tenant } from "../tenant.ts";
import type { Disposal } from "./disposal.ts";

/** Candidates that are looked up in all namespaces together: several times the deletions in flight, to keep a slow store busy. */
const ROUND_CHUNKS = 5_000;
/** Queued chunks that stay listed in one shard. Every collection reads them again. */
const QUEUED_LISTED_MAX = 1_024;

interface Listed {
  readonly namespace: Namespace;
  readonly ids: readonly Uint8Array[];
}

export class Collection {
  /** Also counts after a failure. */
  deleted = 0;
  readonly #tenant: Tenant;
  readonly #disposal: Disposal;
  readonly #graceMs: number;
  readonly #stop: AbortSignal;

  constructor(tenant: Tenant, disposal: Disposal, graceMs: number, stop: AbortSignal) {
    this.#tenant = tenant;
    this.#disposal = disposal;
    this.#graceMs = graceMs;
    this.#stop = stop;
  }

  /** Every namespace gets one round, and further ones for `turnMs`. @returns whether candidates remain @throws NodeError */
  async run(turnMs: number): Promise<boolean> {
    await this.#collectQueue();
    const endMs = performance.now() + turnMs;
    let namespaces = this.#tenant.namespaces();
    do namespaces = await this.#collectShards(namespaces);
    while (namespaces.length > 0 && performance.now() < endMs);
    return namespaces.length > 0;
  }

  async #collectQueue(): Promise<void> {
    const { holds } = this.#tenant;
    const ids = holds.takeLoose();
    let done = 0;
    try {
      for (const round of batchesOf(ids, ROUND_CHUNKS)) {
        if (this.#stop.aborted) return;
        await this.#dispose(round);
        done += round.length;
      }
    } finally {
      for (const id of ids.slice(done)) holds.putBack(id);
    }
  }

  /** @returns the namespaces that list more */
  async #collectShards(namespaces: readonly Namespace[]): Promise<Namespace[]> {
    const unfinished: Namespace[] = [];
    let round: Listed[] = [];
    let count = 0;
    for (const namespace of namespaces) {
      // The shards keep their lists until the queue has space. An overflow of the queue would take a sweep to repair.
      if (this.#stop.aborted || this.#tenant.holds.isCrowded) return [];
      const ids = this.#exists(namespace) ? await namespace.shard.looseChunks(this.#graceMs, ROUND_CHUNKS) : [];
      if (ids.length === 0) continue;
      if (ids.length === ROUND_CHUNKS) unfinished.push(namespace);
      await this.#tenant.quotas.collected(namespace, ids);
      round.push({ namespace, ids });
      count += ids.length;
      if (count < ROUND_CHUNKS) continue;
      await this.#collectListed(round);
      [round, count] = [[], 0];
    }
    await this.#collectListed(round);
    return unfinished;
  }

  #exists(namespace: Namespace): boolean {
    return this.#tenant.find(namespace.name) === namespace;
  }

  async #collectListed(round: readonly Listed[]): Promise<void> {
    const tenant = this.#tenant;
    using added = tenant.watchAdded();
    const unqueued = round.flatMap(({ ids }) => ids.filter((id) => !tenant.holds.isQueued(id)));
    await this.#dispose([...new Map(unqueued.map((id) => [chunkName(id), id])).values()]);
    // The queue is lost with the process.
    if (this.#stop.aborted) return;
    for (const { namespace, ids } of round) {
      // For the same reason queued chunks stay listed, which explains them to the sweep guard.
      const queued = new Set(ids.filter((id) => tenant.holds.isQueued(id)).slice(0, QUEUED_LISTED_MAX));
      // A commit since the judgement may have listed the chunk again. Any other that was kept is queued when its session releases it.
      const ended = ids.filter((id) => !queued.has(id) && !added.has(chunkName(id)) && !tenant.isPinned(id));
      if (this.#exists(namespace)) await namespace.shard.forgetChunks(ended);
    }
  }

  async #dispose(ids: readonly Uint8Array[]): Promise<void> {
    const { holds } = this.#tenant;
    const candidates = ids.map((id) => ({ id }));
    const outcomes = await this.#disposal.dispose(this.#tenant, candidates, { graceMs: this.#graceMs, dryRun: false });
    ids.forEach((id, i) => {
      if (outcomes[i] === "gone") this.deleted++;
      else if (outcomes[i] === "recent") holds.putBack(id);
      else if (outcomes[i] === "expected") holds.postpone(id);
    });
  }
}
