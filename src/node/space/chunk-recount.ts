/**
 * The background work behind chunk-usage.ts.
 *
 *   sizing    Chunks that an earlier release has committed have no size. One listing of the store finds them all. It resumes at the
 *             first chunk without a size, because the shards log each correction. Until it ends, the usage is unknown.
 *   recount   After each sweep, the shards' rows are compared, to find chunks that count twice or not at all. It lists nothing.
 */

import type { MaybePromise } from "#common/async/maybe-promise.ts";
import { withTimeout } from "#common/async/timeout.ts";
import { messageOf } from "#common/message-of.ts";
import { NodeError } from "#common/protocol/errors.ts";
import type { ChunkStore } from "#node/chunks/chunk-store.ts";
import { joinPages, pagesOfParts } from "#node/chunks/listing.ts";
import type { ChunkRow, Shard } from "#node/metadata/engine.ts";
import { chunkIdOf, chunkName } from "#node/metadata/tables/chunk-list.ts";

/** Chunks that are looked up together, because there may be thousands of namespaces, most of them closed. */
const PAGE_CHUNKS = 16_384;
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
  /** undefined before the first sizing, and null once writes wait no longer. */
  #writesWait: Promise<void> | null | undefined;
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
    const sizing = this.#size().catch(() => undefined);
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
    for (let isListed = false; ; ) {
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
      await new Promise((resolve) => setImmediate(resolve));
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
    await this.#size();
    for (let after: Uint8Array | null = new Uint8Array(); after !== null; ) {
      const { rows, last }: Page = await this.#page(after);
      const [wrong, lost]: [Map<string, null>, Uint8Array[]] = [new Map(), []];
      for (const [name, own] of Map.groupBy(rows, (row) => row.name)) {
        const live = own.filter(({ isReferenced }) => isReferenced);
        // An upload may have repaired it.
        if (live.some(({ bytes }) => bytes === 0)) lost.push(chunkIdOf(name));
        else if (live.length > 0 && own.filter(({ isCounted }) => isCounted).length !== 1) wrong.set(name, null);
      }
      if (wrong.size + lost.length > 0) await this.#parts.check(new Map([...wrong, ...(await this.#ask(lost))]));
      after = last === null ? null : chunkIdOf(last);
    }
    this.#lastFailure = null;
  }

  /** The rows of all shards from behind `after` up to `last`; null: to the end. */
  async #page(after: Uint8Array): Promise<Page> {
    let rows: NamedRow[] = [];
    let last: string | null = null;
    for (const shard of await this.#parts.shards()) {
      this.#parts.stop.throwIfAborted();
      const until: Uint8Array | null = last === null ? null : chunkIdOf(last);
      for (const row of await unlessUnreadable(() => shard.chunkRange(after, until, PAGE_CHUNKS)))
        rows.push({ ...row, name: chunkName(row.id) });
      if (rows.length < PAGE_CHUNKS) continue;
      const names = rows.map(({ name }) => name).sort();
      const end = names[PAGE_CHUNKS - 1] ?? "";
      rows = rows.filter(({ name }) => name <= end);
      last = end;
    }
    return { rows, last };
  }
}

type NamedRow = ChunkRow & { readonly name: string };

interface Page {
  readonly rows: NamedRow[];
  /** A chunkName. */
  readonly last: string | null;
}
