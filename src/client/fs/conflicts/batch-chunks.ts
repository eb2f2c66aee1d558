/**
 * The chunks of a refused batch. Garbage collection may have deleted some while the mount was disconnected, but the cache may still have
 * them.
 */
import { blockCount } from "#client/crypto/chunk-seal.ts";
import type { NamespaceKeys } from "#client/crypto/namespace-keys.ts";
import { digestOf } from "#common/protocol/model/chunk-ids.ts";
import { isRegionKey } from "#common/protocol/model/record-keys.ts";
import { type ChunkSource, chunkSource, decodeRegion, encodeRegion, type StoredMap } from "../records/composition.ts";
import type { PlainPut } from "../shard/change.ts";
import { isGoneFromNode, type NodeCalls } from "../shard/node-calls.ts";
import type { WriteBuffer } from "../write/write-buffer.ts";

/** Repeats a request for as long as it fails for a temporary reason. */
export type Persist = <T>(request: () => Promise<T>) => Promise<T>;

export class BatchChunks {
  readonly #buffer: WriteBuffer;
  readonly #call: NodeCalls["call"];
  readonly #keys: NamespaceKeys;
  readonly #persist: Persist;
  readonly #lost = new Set<string>();

  constructor(buffer: WriteBuffer, call: NodeCalls["call"], keys: NamespaceKeys, persist: Persist) {
    this.#buffer = buffer;
    this.#call = call;
    this.#keys = keys;
    this.#persist = persist;
  }

  /** Stores at most one block as a new chunk. */
  async store(bytes: Uint8Array): Promise<ChunkSource> {
    return chunkSource(await this.#persist(() => this.#buffer.putAgain([bytes], this.#keys.namespace, this.#keys.sealing.epoch)));
  }

  /** The put with the ids that its chunks have really got: see WriteBuffer.substitutes. */
  corrected(put: PlainPut): PlainPut {
    if (!isRegionKey(put.key) || !put.chunks.some((id) => this.#buffer.substitutes.has(digestOf(id)))) return put;
    const { map, generation } = decodeRegion(put.plaintext, this.#keys.namespace);
    this.#substitute(map);
    return { ...put, ...encodeRegion(map, generation) };
  }

  #substitute(map: StoredMap): void {
    for (const { start, end, source, offset } of [...map.extents]) {
      const substitute = source.kind === "chunk" ? this.#buffer.substitutes.get(digestOf(source.ref.id)) : undefined;
      if (substitute !== undefined) map.set(start, end, substitute, offset);
    }
  }

  /**
   * Uploads the chunks of a region that the node lacks. Turns the extents of unrecoverable ones into holes, and returns false if there were
   * any.
   */
  async restore(map: StoredMap): Promise<boolean> {
    const checked = new Set<string>();
    let isWhole = true;
    this.#substitute(map);
    for (const { start, end, source } of [...map.extents]) {
      if (source.kind !== "chunk") continue;
      if (!checked.has(source.key) && !this.#lost.has(source.key) && !(await this.#restore(source))) this.#lost.add(source.key);
      checked.add(source.key);
      if (!this.#lost.has(source.key)) continue;
      map.clear(start, end);
      isWhole = false;
    }
    this.#substitute(map);
    return isWhole;
  }

  async #restore(source: ChunkSource): Promise<boolean> {
    if ((await unlessGone(this.#call("chunkGet", { id: source.ref.id, offset: 0, length: 1 }))) !== null) return true;
    if (!this.#keys.canSealChunks(source.ref.epoch)) return false;
    const blocks = await unlessGone(this.#persist(() => this.#readCached(source)));
    if (blocks === null) return false;
    try {
      const ref = await this.#persist(() => this.#buffer.putAgain(blocks, this.#keys.namespace, source.ref.epoch));
      this.#buffer.isStoredAs(ref, [source.ref.id]);
      return true;
    } finally {
      for (const block of blocks) block.fill(0);
    }
  }

  async #readCached(source: ChunkSource): Promise<Uint8Array[]> {
    const blocks: Uint8Array[] = [];
    for (let block = 0; block < blockCount(source.ref.bytes); block++) {
      const pinned = await this.#buffer.cache.pin([{ source, block }], false);
      blocks.push(new Uint8Array(this.#buffer.cache.blockView(source, block, pinned.cellOf(source, block) as number)));
      pinned.release();
    }
    return blocks;
  }
}

async function unlessGone<T>(request: Promise<T>): Promise<T | null> {
  try {
    return await request;
  } catch (error) {
    if (isGoneFromNode(error)) return null;
    throw error;
  }
}
