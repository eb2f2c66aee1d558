/**
 * Sums up the usage of a tenant's shards. A shard that cannot be read must not stop the writes of the others, so it counts with its last
 * figures of this run, if it has any. It takes no writes meanwhile.
 */
import type { MaybePromise } from "#common/async/maybe-promise.ts";
import { NodeError } from "#common/protocol/errors.ts";
import type { Shard } from "#node/metadata/engine.ts";
import { isCorruption } from "#node/metadata/tables/errors.ts";
import type { Usage } from "./space-account.ts";

/** An unreadable shard is left alone for this long, because each write asks for the usage. */
const RETRY_MS = 30_000;

/** Called for a shard with chunks of unknown size. null: go on without them. */
type AwaitSizes = (shard: Shard) => Promise<void> | null;

interface Counted extends Usage {
  /** By performance.now(); 0 while the shard is readable. */
  retryAtMs: number;
}

interface UsageParts {
  readonly shards: () => Shard[];
  /** The bytes that no shard counts. */
  readonly outsideBytes: () => number;
  readonly onUnreadable: (shard: Shard, error: NodeError) => void;
}

export class TenantUsage {
  readonly #parts: UsageParts;
  readonly #counted = new WeakMap<Shard, Counted>();

  constructor(parts: UsageParts) {
    this.#parts = parts;
  }

  /** Synchronous once all shards were open and have their sizes. @throws NodeError */
  sum(awaitSizes: AwaitSizes): MaybePromise<Usage> {
    const sum = { inodes: 0, bytes: this.#parts.outsideBytes() };
    const waits: Promise<unknown>[] = [];
    for (const shard of this.#parts.shards()) {
      let counted = this.#counted.get(shard);
      if (counted === undefined) {
        counted = { inodes: 0, bytes: 0, retryAtMs: 0 };
        this.#counted.set(shard, counted);
      }
      const wait = this.#update(shard, counted, awaitSizes);
      if (wait !== null) waits.push(wait);
      sum.inodes += counted.inodes;
      sum.bytes += counted.bytes;
    }
    return waits.length === 0 ? sum : Promise.all(waits).then(() => this.sum(awaitSizes));
  }

  /** After a promise, call it again. */
  #update(shard: Shard, counted: Counted, awaitSizes: AwaitSizes): Promise<unknown> | null {
    if (counted.retryAtMs > 0 && performance.now() < counted.retryAtMs) return null;
    try {
      const records = shard.usage();
      const chunks = records instanceof Promise ? records : shard.chunkSums();
      if (records instanceof Promise || chunks instanceof Promise)
        return Promise.resolve(chunks).catch((error: unknown) => this.#failed(shard, counted, error));
      counted.inodes = records.inodes;
      counted.bytes = records.bytes + chunks.countedBytes;
      counted.retryAtMs = 0;
      const sizing = chunks.isSized ? null : awaitSizes(shard);
      // Any other failure of the sizing is the store's.
      return sizing?.catch((error: unknown) => (isCorruption(error) ? this.#failed(shard, counted, error) : Promise.reject(error))) ?? null;
    } catch (error) {
      this.#failed(shard, counted, error);
      return null;
    }
  }

  #failed(shard: Shard, counted: Counted, error: unknown): void {
    if (!(error instanceof NodeError) || (error.code !== "damaged" && error.code !== "io")) throw error;
    if (counted.retryAtMs === 0) this.#parts.onUnreadable(shard, error);
    counted.retryAtMs = performance.now() + RETRY_MS;
  }
}
