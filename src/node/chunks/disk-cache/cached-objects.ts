/**
 * Caches a tenant's objects on the node's disk as they are read. A large read, or a second read of an object, fetches the whole object once
 * for all waiters and verifies its trailer. A first small read fetches only its range, which keeps random reads fast.
 */

import { NodeError } from "../../../protocol/errors.ts";
import { MIB, SEALED_CHUNK_MAX_BYTES } from "../../../protocol/limits.ts";
import { giveBuffer } from "../../../transport/buffer-pool.ts";
import { nodeCounts } from "../../monitoring/node-counts.ts";
import type { TakeMemory } from "../chunk-store.ts";
import type { BatchDeletion, IsWanted, ObjectDirectory, ObjectInfo, ObjectPage, ObjectPart } from "../objects/object-directory.ts";
import { TRAILER_BYTES, trailerFits } from "../trailer.ts";
import type { ChunkCache } from "./chunk-cache.ts";

const LARGE_PART_BYTES = MIB / 2;
/** Objects of which a small part was read lately. */
const SEEN_MAX = 65_536;

/** A whole object that is being fetched, or stays in memory while it has users. */
interface Fetching {
  readonly bytes: Promise<Uint8Array | null>;
  users: number;
}

export class CachedObjects implements ObjectDirectory {
  readonly #objects: ObjectDirectory;
  readonly #cache: ChunkCache;
  readonly #tenant: string;
  readonly #seen = new Set<string>();
  readonly #fetching = new Map<string, Fetching>();

  constructor(objects: ObjectDirectory, cache: ChunkCache, tenant: string) {
    this.#objects = objects;
    this.#cache = cache;
    this.#tenant = tenant;
  }

  #key(name: string): string {
    return `${this.#tenant}/${name}`;
  }

  async get(name: string, offset: number, length: number, take?: TakeMemory): Promise<ObjectPart | null> {
    const kept = await this.#cache.get(this.#key(name), offset, length, take);
    nodeCounts[kept === null ? "chunkCacheMisses" : "chunkCacheHits"]++;
    if (kept !== null) return { ...kept, isChecked: true };
    if (!this.#fetching.has(name) && length < LARGE_PART_BYTES && this.#isFirst(name))
      return await this.#objects.get(name, offset, length, take);
    const fetching = this.#fetching.get(name) ?? this.#fetch(name);
    fetching.users++;
    const end = () => void release(fetching);
    try {
      const bytes = await fetching.bytes;
      if (bytes === null) return null;
      const part = bytes.subarray(offset, offset + length);
      if (take === undefined) return { bytes: part, totalBytes: bytes.length, isChecked: true, release: end };
      const memory = take(part.length);
      memory.set(part);
      end();
      return { bytes: memory.subarray(0, part.length), totalBytes: bytes.length, isChecked: true, release: () => giveBuffer(memory) };
    } catch (error) {
      end();
      throw error;
    }
  }

  #isFirst(name: string): boolean {
    if (this.#seen.delete(name)) return false;
    if (this.#seen.size >= SEEN_MAX) for (const oldest of this.#seen) if (this.#seen.delete(oldest)) break;
    this.#seen.add(name);
    return true;
  }

  #fetch(name: string): Fetching {
    const bytes = this.#fetchWhole(name);
    // The cache counts as a user for as long as the entry is in the map.
    const fetching = { bytes, users: 1 };
    this.#fetching.set(name, fetching);
    void this.#keep(name, fetching);
    return fetching;
  }

  /** Serves the object from memory until the disk has it, because a sequential reader asks for the next part sooner. */
  async #keep(name: string, fetching: Fetching): Promise<void> {
    try {
      const object = await fetching.bytes;
      if (object !== null && this.#fetching.get(name) === fetching) await this.#cache.keep(this.#key(name), object);
    } catch {
      // The readers get the error.
    }
    if (this.#fetching.get(name) === fetching) this.#fetching.delete(name);
    await release(fetching);
  }

  async #fetchWhole(name: string): Promise<Uint8Array | null> {
    for (let isSecond = false; ; isSecond = true) {
      const whole = await this.#objects.get(name, 0, SEALED_CHUNK_MAX_BYTES + TRAILER_BYTES);
      if (whole === null) return null;
      if (whole.bytes.length >= TRAILER_BYTES && trailerFits(whole.bytes)) return whole.bytes;
      whole.release?.();
      // It may have been corrupted in transit, so fetch it twice.
      if (isSecond) throw new NodeError("damaged", `chunk ${name} fails its checksum`);
    }
  }

  async put(name: string, body: Uint8Array, trailer: Uint8Array): Promise<void> {
    await this.#objects.put(name, body, trailer);
    this.#forget(name);
  }

  async create(name: string, body: Uint8Array, trailer: Uint8Array): Promise<boolean> {
    // Another node may have deleted an earlier object of this name.
    this.#forget(name);
    return await this.#objects.create(name, body, trailer);
  }

  #forget(name: string): void {
    this.#fetching.delete(name);
    this.#cache.drop(this.#key(name));
  }

  touch(name: string): Promise<boolean> {
    return this.#objects.touch(name);
  }

  stat(name: string): Promise<ObjectInfo | null> {
    return this.#objects.stat(name);
  }

  async delete(name: string, isWanted?: IsWanted): Promise<boolean> {
    this.#forget(name);
    return await this.#objects.delete(name, isWanted);
  }

  deleteBatch(names: readonly string[], isWanted: IsWanted): Promise<BatchDeletion> {
    for (const name of names) this.#forget(name);
    return this.#objects.deleteBatch(names, isWanted);
  }

  list(part: number, cursor?: string): Promise<ObjectPage> {
    return this.#objects.list(part, cursor);
  }
}

async function release(fetching: Fetching): Promise<void> {
  fetching.users--;
  if (fetching.users > 0) return;
  const bytes = await fetching.bytes.catch(() => null);
  if (bytes !== null) giveBuffer(bytes);
}
