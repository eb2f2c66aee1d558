/**
 * Re-encrypts chunks: fetches and decrypts each, then uploads it under the newest key, which gives it a new id. Plaintext stays in this
 * process's memory.
 */

import type { BlockArena } from "#client/cache/memory/block-arena.ts";
import { blockCount } from "#client/crypto/chunk-seal.ts";
import { QueueMap } from "#common/queue-map.ts";
import { type ChunkSource, chunkSource } from "../records/composition.ts";
import type { ChunkTransfer } from "../shard/chunk-transfer.ts";
import type { Pace } from "./pace.ts";

/** Chunks whose new ids are cached, about 300 bytes each. A shared chunk that was evicted is fetched again, and gets the same new id. */
const REMEMBERED_MAX = 65_536;

export class ChunkMover {
  readonly #arena: BlockArena;
  readonly #transfer: ChunkTransfer;
  readonly #pace: Pace;
  readonly #onMoved: (bytes: number) => void;
  readonly #moved = new QueueMap<string, Promise<ChunkSource>>();

  /** `onMoved` gets the plaintext size of each uploaded chunk. */
  constructor(arena: BlockArena, transfer: ChunkTransfer, pace: Pace, onMoved: (bytes: number) => void) {
    this.#arena = arena;
    this.#transfer = transfer;
    this.#pace = pace;
    this.#onMoved = onMoved;
  }

  /** Returns the chunk with the same bytes under the newest key. @throws IntegrityError, NodeError, TransportError */
  async move(source: ChunkSource): Promise<ChunkSource> {
    // In a namespace epoch, a chunk that two namespaces shared becomes two.
    const name = `${source.ref.namespace} ${source.key}`;
    const known = this.#moved.get(name);
    if (known !== undefined) return await known;
    const moving = this.#move(source);
    this.#moved.set(name, moving).trimTo(REMEMBERED_MAX);
    try {
      return await moving;
    } catch (error) {
      this.#moved.delete(name);
      throw error;
    }
  }

  /** Clears the cache, because the node may have deleted uploaded chunks. */
  forget(): void {
    this.#moved.clear();
  }

  async #move({ ref }: ChunkSource): Promise<ChunkSource> {
    await this.#pace.spend(ref.bytes);
    const cells = await this.#arena.take(blockCount(ref.bytes));
    try {
      await this.#transfer.get(ref, 0, cells);
      const moved = chunkSource(await this.#transfer.put(cells, ref.bytes, { namespace: ref.namespace }));
      this.#onMoved(ref.bytes);
      return moved;
    } finally {
      this.#arena.unpinAll(cells);
    }
  }
}
