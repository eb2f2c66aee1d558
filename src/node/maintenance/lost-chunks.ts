/**
 * Finds the referenced chunks that a store has lost, from the listing of a sweep. They become findings of the node, which fail `status`
 * until the scrubber sees that they are back or unreferenced.
 *
 * A listing only names suspects: it may lag, and chunks come and go meanwhile. The store and the shards are asked again about each suspect.
 */
import { setImmediate as nextTurn } from "node:timers/promises";
import type { Logger } from "#common/log.ts";
import type { ChunkInfo } from "#node/chunks/chunk-store.ts";
import type { Findings } from "#node/health/findings.ts";
import type { Shard } from "#node/metadata/engine.ts";
import { FingerprintFilter } from "#node/references/fingerprint-filter.ts";
import { unlessUnreadable } from "#node/space/chunk-recount.ts";
import type { Tenant } from "#node/tenant/tenant.ts";
import { faultOf, reportFault } from "./chunk-faults.ts";

/** The result of the last check of one part. */
interface Loss {
  count: number;
  /** The findings had no space for a further chunk, so the check has stopped. */
  isPartial: boolean;
}

export class LostChunks {
  readonly #findings: Findings;
  readonly #logger: Logger;
  readonly #serves: (tenant: Tenant) => boolean;
  readonly #losses = new WeakMap<Tenant, Map<number, Loss>>();
  /** A sweep needs a filter for each part, but only a few at a time. */
  readonly #spareFilters: FingerprintFilter[] = [];

  constructor(findings: Findings, logger: Logger, serves: (tenant: Tenant) => boolean) {
    this.#findings = findings;
    this.#logger = logger;
    this.#serves = serves;
  }

  /** Passes on the listing of a part, and checks the part at its end. @throws NodeError */
  async *checking(tenant: Tenant, part: number, pages: AsyncIterable<ChunkInfo[]>): AsyncGenerator<ChunkInfo[]> {
    const listed = this.#spareFilters.pop() ?? new FingerprintFilter();
    for await (const page of pages) {
      for (const { id } of page) listed.add(tenant.chunkIndex.fingerprintOf(id));
      yield page;
    }
    // A migration deletes chunks that converted records still list.
    if (!tenant.isUnmigrated) await this.#check(tenant, part, listed);
    listed.reset();
    this.#spareFilters.push(listed);
  }

  /** One line on the chunks that the tenant's last sweep has missed, or null if there were none. */
  describe(tenant: Tenant): string | null {
    const losses = [...(this.#losses.get(tenant)?.values() ?? [])];
    const count = losses.reduce((sum, loss) => sum + loss.count, 0);
    if (count === 0) return null;
    const amount = `${losses.some(({ isPartial }) => isPartial) ? "at least " : ""}${count} ${count === 1 ? "chunk" : "chunks"}`;
    return `the store has lost ${amount} of tenant ${tenant.name}; kiseki fsck --data lists the affected files, which you must restore or delete`;
  }

  /** Whether another sweep would add findings. Without it, `status` would succeed as soon as the first ones are repaired. */
  hasUnnamed(tenant: Tenant): boolean {
    const losses = this.#losses.get(tenant)?.values() ?? [];
    return !this.#findings.isFullOfChunks && [...losses].some(({ isPartial }) => isPartial);
  }

  async #check(tenant: Tenant, part: number, listed: FingerprintFilter): Promise<void> {
    await this.#removeRepaired(tenant, part);
    const loss = { count: 0, isPartial: false };
    const lost = new Set<string>();
    for await (const id of this.#unlisted(tenant, part, listed)) {
      const fault = lost.has(id.toHex()) ? null : await faultOf(tenant, id);
      // The next owner may have deleted a chunk that this node still sees referenced.
      if (!this.#serves(tenant)) return;
      if (fault?.isReferenced !== true) continue;
      loss.count = lost.add(id.toHex()).size;
      loss.isPartial = !reportFault(tenant, id, fault, this.#findings, this.#logger);
      if (loss.isPartial) break;
    }
    const losses = this.#losses.getOrInsertComputed(tenant, () => new Map());
    if (loss.count === 0) losses.delete(part);
    else losses.set(part, loss);
  }

  /** Lets `status` agree with a successful `kiseki gc` at once. */
  async #removeRepaired(tenant: Tenant, part: number): Promise<void> {
    const prefix = Uint8Array.of(part).toHex();
    for (const chunk of this.#findings.chunks) {
      if (chunk.tenant !== tenant.name || !chunk.id.startsWith(prefix) || !this.#serves(tenant)) continue;
      if ((await faultOf(tenant, Uint8Array.fromHex(chunk.id)))?.isReferenced !== true) this.#findings.removeChunk(chunk);
    }
  }

  async *#unlisted({ chunkIndex }: Tenant, part: number, listed: FingerprintFilter): AsyncGenerator<Uint8Array> {
    for (const shard of await chunkIndex.shardsBeyond(part, listed)) {
      for (let ids = await referencedIn(shard, part); ids.length > 0; ids = await referencedIn(shard, part, ids.at(-1))) {
        yield* ids.filter((id) => !listed.has(chunkIndex.fingerprintOf(id)));
        await nextTurn();
      }
    }
  }
}

function referencedIn(shard: Shard, part: number, after?: Uint8Array): Promise<Uint8Array[]> {
  return unlessUnreadable(() => shard.referencedChunks(part, after));
}
