/**
 * The background work behind chunk-usage.ts.
 *
 *   sizing    Chunks that an earlier release has committed have no size. One listing of the store finds them all. It resumes at the
 *             first chunk without a size, because the shards log each correction. Until it ends, the usage is unknown.
 *   recount   After each sweep, the shards' rows are compared, to find chunks that count twice or not at all. It lists nothing,
 *             and skips an unchanged shard in which the last recount found nothing to compare.
 */

import { setImmediate as nextTurn } from "node:timers/promises";
import type { MaybePromise } from "#common/async/maybe-promise.ts";
import { withTimeout } from "#common/async/timeout.ts";
import { discard } from "#common/discard.ts";
import { messageOf } from "#common/message-of.ts";
import { NodeError } from "#common/protocol/errors.ts";
import type { ChunkStore } from "#node/chunks/chunk-store.ts";
import { joinPages, pagesOfParts } from "#node/chunks/listing.ts";
import type { Shard } from "#node/metadata/engine.ts";
import { chunkName } from "#node/metadata/tables/chunk-list.ts";
import type { ChunkIndex } from "#node/references/chunk-index.ts";

/** Chunks that are looked up together, because there may be thousands of namespaces, most of them closed. */
const PAGE_CHUNKS = 16_384;
/** Rows that a recount reads between two turns of the event loop: a few milliseconds. */
const STEP_ROWS = 1_024;
/** If the shards' searches find no more chunks without a size than this, asking for each takes fewer requests than a listing. */
const ASKED_MAX = 8;
/** Writes wait for the sizing at most this long, once. A small tenant's quota thus holds without a gap. */
const WRITES_WAIT_MS = 2_000;
/** After a failure, callers get its error for this long. */
const RETRY_MS = 5_000;

/** Stored sizes by chunkName. null: not known. 0: the store has lost the chunk. */
export type KnownSizes = ReadonlyMap<string, number | null>;

interface RecountParts {
  readonly chunks: Pick<ChunkStore, "listPart" | "storedBytes" | "extraBytes">;
  readonly shards: () => Promise<Shard[]>;
  readonly index: ChunkIndex;
  /** Corrects these chunks' rows in all shards. */
  readonly check: (sizes: KnownSizes) => Promise<void>;
  readonly stop: AbortSignal;
  readonly onFailure: (error: unknown) => void;
}

/** A shard that is corrupt or was just deleted has no rows. It must not affect the other namespaces. */
export async function unlessUnreadable<T>(read: () => MaybePromise<T[]>): Promise<T[]> {
  try {
    return await read();
  } catch (error) {
    if (error instanceof NodeError && (error.code === "damaged" || error.code === "not_found")) return [];
    throw error;
  }
}

export class ChunkRecount {
  readonly #parts: RecountParts;
  #sizing: Promise<void> | null = null;
  /** The promise that writes wait for. It is undefined before the first sizing, and null once writes wait no longer. */
  #writesWait: Promise<void> | null | undefined;
  /** Shards that counted all their chunks and shared none, with their ChunkIndex.versionOf at that time. */
  readonly #selfContained = new WeakMap<Shard, number>();
  #isRunning = false;
  #isWanted = false;
  /** The message of the last failure since a recount succeeded. */
  #lastFailure: string | null = null;

  constructor(parts: RecountParts) {
    this.#parts = parts;
  }

  /** Resolves when the shard's chunks all have a size. @throws NodeError */
  async sized(shard: Shard): Promise<void> {
    if ((await shard.chunkSums()).isSized) return;
    await this.#size();
    if ((await shard.chunkSums()).isSized) return;
    // The sizing has skipped the shard, and this throws the reason. Or it was revived meanwhile.
    await shard.searchUnsized();
    await this.sized(shard);
  }

  /** Call if a write finds chunks without a size. Await the result and look again; null means to go on with the known sizes. */
  sizeForWrites(): Promise<void> | null {
    const sizing = this.#size().catch(discard);
    if (this.#writesWait !== undefined) return this.#writesWait;
    this.#writesWait = withTimeout(sizing, WRITES_WAIT_MS).then(() => {
      this.#writesWait = null;
    });
    return this.#writesWait;
  }

  #size(): Promise<void> {
    if (this.#sizing !== null) return this.#sizing;
    const end = (): void => {
      this.#sizing = null;
    };
    this.#sizing = this.#sizeAll();
    this.#sizing.then(end, (error: unknown) => {
      this.failed(error);
      setTimeout(end, RETRY_MS).unref();
    });
    return this.#sizing;
  }

  async #sizeAll(): Promise<void> {
    const { chunks, check, stop } = this.#parts;
    let asked: KnownSizes = new Map();
    for (let isListed = false; ;) {
      const { ids, firstPart } = await this.#unsized();
      if (ids.length === 0) return;
      const stuck = ids.find((id) => asked.has(chunkName(id)));
      if (stuck !== undefined)
        throw new NodeError("damaged", `the size of chunk ${stuck.toHex()} cannot be recorded; run kiseki serve --verify`);
      // After the listing, only lost chunks are left.
      if (isListed || ids.length <= ASKED_MAX) {
        asked = await this.#ask(ids);
        await check(asked);
        continue;
      }
      const pages = pagesOfParts((part) => chunks.listPart(part), { first: firstPart, stop });
      for await (const page of joinPages(pages, PAGE_CHUNKS))
        await check(new Map(page.map(({ id, bytes }) => [chunkName(id), bytes + chunks.extraBytes])));
      isListed = true;
    }
  }

  /** Some chunks without a size, and the first part of the store that has any. */
  async #unsized(): Promise<{ ids: Uint8Array[]; firstPart: number }> {
    const ids: Uint8Array[] = [];
    let firstPart = Number.POSITIVE_INFINITY;
    for (const shard of await this.#parts.shards()) {
      const found = await unlessUnreadable(() => this.#search(shard));
      firstPart = Math.min(firstPart, found[0]?.[0] ?? firstPart);
      if (ids.length < PAGE_CHUNKS) for (const id of found) ids.push(id);
    }
    return { ids, firstPart };
  }

  async #search(shard: Shard): Promise<Uint8Array[]> {
    for (;;) {
      this.#parts.stop.throwIfAborted();
      if ((await shard.chunkSums()).isSized) return [];
      const ids = await shard.searchUnsized();
      await nextTurn();
      if (ids.length > 0) return ids;
    }
  }

  async #ask(ids: readonly Uint8Array[]): Promise<KnownSizes> {
    const sizes = new Map<string, number>();
    for (const id of ids) {
      this.#parts.stop.throwIfAborted();
      sizes.set(chunkName(id), (await this.#parts.chunks.storedBytes(id)) ?? 0);
    }
    return sizes;
  }

  /** Reports a failure of the background work, unless it repeats the last one or the tenant has closed. */
  failed(error: unknown): void {
    if (this.#parts.stop.aborted || messageOf(error) === this.#lastFailure) return;
    this.#lastFailure = messageOf(error);
    this.#parts.onFailure(error);
  }

  /** Starts a recount, or another one after the present one. If it fails, the next sweep starts one again. */
  start(): void {
    this.#isWanted = true;
    if (!this.#isRunning) void this.#run();
  }

  async #run(): Promise<void> {
    this.#isRunning = true;
    while (this.#isWanted) {
      this.#isWanted = false;
      await this.#recount().catch((error: unknown) => this.failed(error));
    }
    this.#isRunning = false;
  }

  async #recount(): Promise<void> {
    const { index, shards } = this.#parts;
    await this.#size();
    await index.refresh();
    const compared = new Set<Shard>();
    const doubtful = new Map<string, number | null>();
    for (const shard of await shards()) {
      const version = index.versionOf(shard);
      if (version === undefined || version === this.#selfContained.get(shard)) continue;
      if (await this.#recountShard(shard, compared, doubtful)) this.#selfContained.set(shard, version);
      compared.add(shard);
    }
    if (doubtful.size > 0) await this.#parts.check(doubtful);
    this.#lastFailure = null;
  }

  /**
   * Adds the shard's chunks that need a check to `doubtful`, and checks them whenever they fill a page. Chunks that it shares with a
   * shard in `compared` have been added already. @returns whether the shard counts all its chunks, and shares none
   */
  async #recountShard(shard: Shard, compared: ReadonlySet<Shard>, doubtful: Map<string, number | null>): Promise<boolean> {
    const { index, check, chunks, stop } = this.#parts;
    let isSelfContained = true;
    for (let after: Uint8Array | undefined = new Uint8Array(); after !== undefined;) {
      stop.throwIfAborted();
      const from: Uint8Array = after;
      const rows = await unlessUnreadable(() => shard.chunkRange(from, null, STEP_ROWS));
      for (const { id, bytes, isReferenced, isCounted } of rows) {
        const isLost = isReferenced && bytes === 0;
        if (!isLost && (isCounted || !isReferenced) && !index.mayBeShared(id, shard)) continue;
        isSelfContained = false;
        stop.throwIfAborted();
        // An upload may have repaired a lost chunk.
        if (isLost) doubtful.set(chunkName(id), (await chunks.storedBytes(id)) ?? 0);
        else if (!index.indexedShardsOf(id).some((other) => compared.has(other))) doubtful.getOrInsert(chunkName(id), null);
      }
      if (doubtful.size >= PAGE_CHUNKS) {
        await check(doubtful);
        doubtful.clear();
      }
      after = rows[STEP_ROWS - 1]?.id;
      await nextTurn();
    }
    return isSelfContained;
  }
}
