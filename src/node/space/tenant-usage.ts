/**
 * Sums up the usage of a tenant's shards. A shard that cannot be read must not stop the writes of the others, so it counts with its last
 * figures of this run, if it has any. It takes no writes meanwhile.
 *
 * Each write under a tenant's quota asks for the sum, so only the shards that were used since the last sum are read again.
 */
import { setImmediate as nextTurn } from "node:timers/promises";
import type { MaybePromise } from "#common/async/maybe-promise.ts";
import { NodeError } from "#common/protocol/errors.ts";
import type { EngineShard } from "#node/metadata/engine.ts";
import { isCorruption } from "#node/metadata/tables/errors.ts";
import type { Usage } from "./space-account.ts";

/** An unreadable shard is left alone for this long, because each write asks for the usage. */
const RETRY_MS = 30_000;
/** The first read of a shard can block the node for a few milliseconds, so one turn of the event loop has at most so many. */
export const READ_AT_ONCE_MAX = 16;

/** Called for a shard with chunks of unknown size. null: go on without them. */
type AwaitSizes = (shard: EngineShard) => Promise<void> | null;

interface Counted extends Usage {
  /** The performance.now() of the next attempt to read the shard, or 0 while it is readable. */
  retryAtMs: number;
}

interface UsageParts {
  /** The bytes that no shard counts. */
  readonly outsideBytes: () => number;
  readonly onUnreadable: (shard: EngineShard, error: NodeError) => void;
}

export class TenantUsage {
  readonly #parts: UsageParts;
  readonly #counted = new Map<EngineShard, Counted>();
  /** The sum of #counted. */
  readonly #total: Usage = { inodes: 0, bytes: 0 };
  /** The entries of #counted that may be out of date. */
  readonly #stale = new Map<EngineShard, Counted>();
  /** Pending while a shard's figures wait for a time slice. Shards are read one at a time, whoever asks. */
  #reading: Promise<unknown> | null = null;

  constructor(parts: UsageParts) {
    this.#parts = parts;
  }

  add(shard: EngineShard): void {
    const counted = { inodes: 0, bytes: 0, retryAtMs: 0 };
    this.#counted.set(shard, counted);
    this.#stale.set(shard, counted);
  }

  remove(shard: EngineShard): void {
    const counted = this.#counted.get(shard);
    if (counted !== undefined) this.#set(counted, 0, 0);
    this.#counted.delete(shard);
    this.#stale.delete(shard);
  }

  /** Synchronous once all shards were read and have their sizes. @throws NodeError */
  sum(awaitSizes: AwaitSizes): MaybePromise<Usage> {
    let unread = 0;
    for (const [shard, counted] of this.#stale) {
      // The scheduler cannot interrupt the request that asks.
      if (shard.isAtRest && counted.retryAtMs === 0 && shard.totals() === null && ++unread > READ_AT_ONCE_MAX)
        return nextTurn().then(() => this.sum(awaitSizes));
      const wait = this.#reading ?? this.#update(shard, counted, awaitSizes);
      if (wait !== null) return wait.then(() => this.sum(awaitSizes));
    }
    return { inodes: this.#total.inodes, bytes: this.#total.bytes + this.#parts.outsideBytes() };
  }

  #set(counted: Counted, inodes: number, bytes: number): void {
    this.#total.inodes += inodes - counted.inodes;
    this.#total.bytes += bytes - counted.bytes;
    counted.inodes = inodes;
    counted.bytes = bytes;
  }

  #keepUntilChange(shard: EngineShard, counted: Counted): void {
    const markStale = (): void => {
      if (this.#counted.get(shard) === counted) this.#stale.set(shard, counted);
    };
    if (shard.beforeChange(markStale)) this.#stale.delete(shard);
  }

  /** Updates a shard's count. If it returns a promise, call it again after that resolves. */
  #update(shard: EngineShard, counted: Counted, awaitSizes: AwaitSizes): Promise<unknown> | null {
    if (counted.retryAtMs > 0 && performance.now() < counted.retryAtMs) return null;
    try {
      const records = shard.usage();
      const chunks = records instanceof Promise ? records : shard.chunkSums();
      if (records instanceof Promise || chunks instanceof Promise) {
        this.#reading = Promise.resolve(chunks)
          .catch((error: unknown) => this.#failed(shard, counted, error))
          .finally(() => {
            this.#reading = null;
          });
        return this.#reading;
      }
      this.#set(counted, records.inodes, records.bytes + chunks.countedBytes);
      counted.retryAtMs = 0;
      if (chunks.isSized) this.#keepUntilChange(shard, counted);
      const sizing = chunks.isSized ? null : awaitSizes(shard);
      // Any other failure of the sizing is the store's.
      return sizing?.catch((error: unknown) => (isCorruption(error) ? this.#failed(shard, counted, error) : Promise.reject(error))) ?? null;
    } catch (error) {
      this.#failed(shard, counted, error);
      return null;
    }
  }

  #failed(shard: EngineShard, counted: Counted, error: unknown): void {
    // The shard's namespace was deleted meanwhile.
    if (!this.#counted.has(shard)) return;
    if (!(error instanceof NodeError) || (error.code !== "damaged" && error.code !== "io")) throw error;
    if (counted.retryAtMs === 0) this.#parts.onUnreadable(shard, error);
    counted.retryAtMs = performance.now() + RETRY_MS;
  }
}
