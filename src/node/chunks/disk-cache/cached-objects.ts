/**
 * Caches a tenant's objects on the node's disk as they are read. Any read of a small object, a large read, or a second read fetches the
 * whole object and verifies its trailer. A first small read of a large object fetches only its range, which keeps random reads fast.
 * Concurrent reads share a fetch of either kind.
 */

import { NodeError } from "#common/protocol/errors.ts";
import { BLOCK_BYTES, CHUNK_HEADER_BYTES, MIB, SEALED_CHUNK_MAX_BYTES, TAG_BYTES } from "#common/protocol/limits.ts";
import { giveBuffer, takeBuffer } from "#common/transport/buffer-pool.ts";
import { nodeCounts } from "#node/monitoring/health/node-counts.ts";
import type { TakeMemory } from "../chunk-store.ts";
import type { BatchDeletion, DeletionAttempts, ObjectDirectory, ObjectInfo, ObjectPage, ObjectPart } from "../objects/object-directory.ts";
import { TRAILER_BYTES, trailerFits } from "../trailer.ts";
import type { ChunkCache } from "./chunk-cache.ts";

const LARGE_PART_BYTES = MIB / 2;
/** Four blocks and a trailer. Fetching them takes hardly longer than fetching one. */
const SMALL_OBJECT_BYTES = CHUNK_HEADER_BYTES + 4 * (BLOCK_BYTES + TAG_BYTES) + TRAILER_BYTES;
const WHOLE_BYTES = SEALED_CHUNK_MAX_BYTES + TRAILER_BYTES;
/** Objects of which a small part was read lately. */
const SEEN_MAX = 65_536;
/** The starts of objects that stay in memory for a sequential reader's next request, and the idle time after which they go. */
const STARTS_MAX = 64;
const START_KEPT_MS = 5_000;

/** A whole object that is being fetched, or stays in memory while it has users. */
interface Fetching {
  readonly bytes: Promise<Uint8Array | null>;
  users: number;
}

/** The first read of an object, bytes [start, end). Its memory is not pooled. */
interface Range {
  readonly start: number;
  readonly end: number;
  readonly part: Promise<ObjectPart | null>;
}

export class CachedObjects implements ObjectDirectory {
  readonly #objects: ObjectDirectory;
  readonly #cache: ChunkCache;
  readonly #tenant: string;
  readonly #seen = new Set<string>();
  readonly #fetching = new Map<string, Fetching>();
  /** Those in flight. */
  readonly #ranges = new Map<string, Range>();
  /** Recent ranges from byte 0, which the fetch of the whole object continues; the oldest first. */
  readonly #starts = new Map<string, Range>();
  #expiry: ReturnType<typeof setTimeout> | null = null;

  constructor(objects: ObjectDirectory, cache: ChunkCache, tenant: string) {
    this.#objects = objects;
    this.#cache = cache;
    this.#tenant = tenant;
  }

  #key(name: string): string {
    return `${this.#tenant}/${name}`;
  }

  async get(name: string, offset: number, length: number, take?: TakeMemory): Promise<ObjectPart | null> {
    const kept = this.#fetching.has(name) ? null : await this.#cache.get(this.#key(name), offset, length, take);
    nodeCounts[kept === null ? "chunkCacheMisses" : "chunkCacheHits"]++;
    if (kept !== null) return { ...kept, isChecked: true };
    const range = this.#fetching.has(name) ? null : this.#rangeFor(name, offset, length);
    if (range !== null) {
      const part = await range.part;
      return part === null ? null : partOf(part.bytes.subarray(offset - range.start, offset - range.start + length), part.totalBytes, take);
    }
    const fetching = this.#fetching.get(name) ?? this.#fetch(name);
    fetching.users++;
    const end = () => void release(fetching);
    try {
      const bytes = await fetching.bytes;
      if (bytes === null) return null;
      const part = { ...partOf(bytes.subarray(offset, offset + length), bytes.length, take), isChecked: true };
      if (take === undefined) return { ...part, release: end };
      end();
      return part;
    } catch (error) {
      end();
      throw error;
    }
  }

  /** null if the read should fetch the whole object. */
  #rangeFor(name: string, offset: number, length: number): Range | null {
    const shared = this.#ranges.get(name);
    if (shared !== undefined) return offset >= shared.start && offset + length <= shared.end ? shared : null;
    return length < LARGE_PART_BYTES && this.#isFirst(name) ? this.#fetchRange(name, offset, length) : null;
  }

  #isFirst(name: string): boolean {
    if (this.#seen.delete(name)) return false;
    if (this.#seen.size >= SEEN_MAX) for (const oldest of this.#seen) if (this.#seen.delete(oldest)) break;
    this.#seen.add(name);
    return true;
  }

  /** The object's size is unknown, so a read of its first block asks for as much as a small object has. */
  #fetchRange(name: string, offset: number, length: number): Range {
    const isStart = offset <= CHUNK_HEADER_BYTES;
    const [start, end] = isStart ? [0, Math.max(SMALL_OBJECT_BYTES, offset + length + TRAILER_BYTES)] : [offset, offset + length];
    const range = { start, end, part: this.#objects.get(name, start, end - start).then(unpooled) };
    this.#ranges.set(name, range);
    const arrived = (part: ObjectPart | null): void => {
      if (this.#ranges.get(name) !== range) return;
      this.#ranges.delete(name);
      if (part === null || this.#fetching.has(name)) return;
      if (part.totalBytes <= Math.max(SMALL_OBJECT_BYTES, part.bytes.length)) this.#fetch(name, range);
      else if (isStart) this.#keepStart(name, range);
    };
    range.part.then(arrived, () => arrived(null));
    return range;
  }

  #keepStart(name: string, range: Range): void {
    if (this.#starts.size >= STARTS_MAX) for (const oldest of this.#starts.keys()) if (this.#starts.delete(oldest)) break;
    this.#starts.set(name, range);
    this.#expiry ??= setTimeout(() => {
      this.#expiry = null;
      this.#starts.clear();
    }, START_KEPT_MS).unref();
    this.#expiry.refresh();
  }

  #fetch(name: string, first = this.#ranges.get(name) ?? this.#starts.get(name)): Fetching {
    this.#starts.delete(name);
    const bytes = this.#fetchWhole(name, first);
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

  async #fetchWhole(name: string, first: Range | undefined): Promise<Uint8Array | null> {
    const completed = first?.start === 0 ? await this.#complete(name, first) : null;
    if (completed !== null && trailerFits(completed)) return completed;
    for (let isSecond = false; ; isSecond = true) {
      const whole = await this.#objects.get(name, 0, WHOLE_BYTES);
      if (whole === null) return null;
      if (whole.bytes.length >= TRAILER_BYTES && trailerFits(whole.bytes)) return whole.bytes;
      whole.release?.();
      // It may have been corrupted in transit, so fetch it twice.
      if (isSecond) throw new NodeError("damaged", `chunk ${name} fails its checksum`);
    }
  }

  /** The whole object, of which `range` is the start. null if it is gone, or no longer has that size. */
  async #complete(name: string, range: Range): Promise<Uint8Array | null> {
    const start = await range.part;
    if (start === null || start.totalBytes > WHOLE_BYTES) return null;
    const { bytes, totalBytes } = start;
    if (bytes.length === totalBytes) return bytes;
    const rest = await this.#objects.get(name, bytes.length, totalBytes - bytes.length);
    const whole = rest?.totalBytes === totalBytes ? takeBuffer(totalBytes) : null;
    whole?.set(bytes);
    if (rest !== null) whole?.set(rest.bytes, bytes.length);
    rest?.release?.();
    return whole;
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
    for (const map of [this.#fetching, this.#ranges, this.#starts]) map.delete(name);
    this.#cache.drop(this.#key(name));
  }

  hasExclusiveCreate(): Promise<boolean> {
    return this.#objects.hasExclusiveCreate();
  }

  stat(name: string): Promise<ObjectInfo | null> {
    return this.#objects.stat(name);
  }

  async delete(name: string, attempts?: DeletionAttempts): Promise<void> {
    this.#forget(name);
    await this.#objects.delete(name, attempts);
  }

  deleteBatch(names: readonly string[], attempts: DeletionAttempts): Promise<BatchDeletion> {
    for (const name of names) this.#forget(name);
    return this.#objects.deleteBatch(names, attempts);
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

/** A copy if `take` supplies the memory. */
function partOf(bytes: Uint8Array, totalBytes: number, take: TakeMemory | undefined): ObjectPart {
  if (take === undefined) return { bytes, totalBytes };
  const memory = take(bytes.length);
  memory.set(bytes);
  return { bytes: memory.subarray(0, bytes.length), totalBytes, release: () => giveBuffer(memory) };
}

function unpooled(part: ObjectPart | null): ObjectPart | null {
  if (part?.release === undefined) return part;
  const bytes = new Uint8Array(part.bytes);
  part.release();
  return { bytes, totalBytes: part.totalBytes };
}
