/**
 * Reads of parts of objects that are not cached. It decides when an object is worth fetching whole: once its ranges have cost as much as
 * that would. It remembers only as many objects as the cache holds, so a dataset that fits ends up there, and samples of a much larger one
 * stay ranges.
 */

import { discard } from "#common/discard.ts";
import { CHUNK_HEADER_BYTES, KIB, MIB, SEALED_CHUNK_MAX_BYTES } from "#common/protocol/limits.ts";
import { QueueMap } from "#common/queue-map.ts";
import { takeBuffer } from "#common/transport/buffer-pool.ts";
import type { ObjectDirectory, ObjectPart } from "../objects/object-directory.ts";
import { TRAILER_BYTES } from "../trailer.ts";

export const WHOLE_BYTES = SEALED_CHUNK_MAX_BYTES + TRAILER_BYTES;
/** The cost of a request beyond its bytes. With it, single blocks earn an object at half of its size. */
const REQUEST_BYTES = 64 * KIB;
/** Bounds the memory for a very large cache, at about 200 bytes each. A forgotten object only starts counting again. */
const OBJECTS_MAX = 262_144;
/** The latest ranges stay in memory, so that the rest of their object can be fetched without them. They go after an idle time. */
const CACHED_MAX_BYTES = 32 * MIB;
const CACHED_IDLE_MS = 5_000;

interface Range {
  readonly start: number;
  readonly end: number;
  /** The result of reading the range. Its memory is not pooled. */
  readonly part: Promise<ObjectPart | null>;
}

interface Piece {
  readonly name: string;
  readonly start: number;
  readonly bytes: Uint8Array;
}

interface Demand {
  readonly totalBytes: number;
  readonly costBytes: number;
}

export class RangeReads {
  readonly #objects: Pick<ObjectDirectory, "get">;
  readonly #cacheBytes: number;
  readonly #onEarned: (name: string) => void;
  readonly #inFlight = new Map<string, Set<Range>>();
  /** The demand for each object, the least recently read first. */
  readonly #demands = new QueueMap<string, Demand>();
  #demandedBytes = 0;
  /** The kept pieces, the oldest first. */
  #pieces: Piece[] = [];
  #cachedBytes = 0;
  #expiry: ReturnType<typeof setTimeout> | null = null;

  /** `onEarned` is called when an object should be cached. */
  constructor(objects: Pick<ObjectDirectory, "get">, cacheBytes: number, onEarned: (name: string) => void) {
    this.#objects = objects;
    this.#cacheBytes = cacheBytes;
    this.#onEarned = onEarned;
  }

  /** Concurrent reads of the same bytes share a request. A later read never does, because it may be the retry after a corruption. */
  async get(name: string, offset: number, length: number): Promise<ObjectPart | null> {
    const ranges = this.#inFlight.get(name) ?? new Set();
    const range =
      ranges.values().find(({ start, end }) => start <= offset && offset + length <= end) ?? this.#request(name, ranges, offset, length);
    const part = await range.part;
    return part && { bytes: part.bytes.subarray(offset - range.start, offset - range.start + length), totalBytes: part.totalBytes };
  }

  #request(name: string, ranges: Set<Range>, offset: number, length: number): Range {
    // With the header and the trailer, which no mount asks for, the ranges can add up to the object.
    const start = offset <= CHUNK_HEADER_BYTES ? 0 : offset;
    const end = offset + length + TRAILER_BYTES;
    const range = { start, end, part: this.#objects.get(name, start, end - start).then(unpooled) };
    this.#inFlight.set(name, ranges.add(range));
    const ended = (part: ObjectPart | null): void => {
      if (this.#inFlight.get(name) !== ranges) return;
      ranges.delete(range);
      if (ranges.size === 0) this.#inFlight.delete(name);
      if (part === null || part.totalBytes > WHOLE_BYTES) return;
      this.#keep({ name, start, bytes: part.bytes });
      if (this.#addCost(name, part) >= part.totalBytes && ranges.size === 0) this.#onEarned(name);
    };
    range.part.then(ended, (error: unknown) => {
      discard(error);
      ended(null);
    });
    return range;
  }

  /** Returns the object's cost so far. */
  #addCost(name: string, { bytes, totalBytes }: ObjectPart): number {
    const costBytes = (this.#takeDemand(name)?.costBytes ?? 0) + bytes.length + REQUEST_BYTES;
    this.#demands.set(name, { totalBytes, costBytes });
    this.#demandedBytes += totalBytes;
    while (this.#demandedBytes > this.#cacheBytes || this.#demands.size > OBJECTS_MAX) this.#takeDemand(this.#demands.oldest as string);
    return costBytes;
  }

  #takeDemand(name: string): Demand | undefined {
    const demand = this.#demands.get(name);
    this.#demands.delete(name);
    this.#demandedBytes -= demand?.totalBytes ?? 0;
    return demand;
  }

  #keep(piece: Piece): void {
    this.#pieces.push(piece);
    this.#cachedBytes += weightOf(piece);
    while (this.#cachedBytes > CACHED_MAX_BYTES) this.#cachedBytes -= weightOf(this.#pieces.shift() as Piece);
    this.#expiry ??= setTimeout(() => {
      this.#expiry = null;
      this.#pieces = [];
      this.#cachedBytes = 0;
    }, CACHED_IDLE_MS).unref();
    this.#expiry.refresh();
  }

  /** Forgets the object, and joins its recent ranges with one request for the rest. The caller must verify the result. null: it has none. */
  async complete(name: string): Promise<Uint8Array | null> {
    const totalBytes = this.#demands.get(name)?.totalBytes ?? 0;
    const pieces = this.#pieces.filter((piece) => piece.start + piece.bytes.length <= totalBytes && piece.name === name);
    this.forget(name);
    const [start, end] = missingSpan(pieces, totalBytes);
    if (end - start === totalBytes) return null;
    const rest: ObjectPart | null =
      start < end ? await this.#objects.get(name, start, end - start) : { bytes: new Uint8Array(0), totalBytes };
    const whole = rest?.totalBytes === totalBytes ? takeBuffer(totalBytes) : null;
    for (const piece of pieces) whole?.set(piece.bytes, piece.start);
    if (rest !== null) whole?.set(rest.bytes, start);
    rest?.release?.();
    return whole;
  }

  /** The object was deleted or replaced. */
  forget(name: string): void {
    this.#inFlight.delete(name);
    if (this.#takeDemand(name) === undefined) return;
    this.#pieces = this.#pieces.filter((piece) => piece.name !== name);
    this.#cachedBytes = this.#pieces.reduce((sum, piece) => sum + weightOf(piece), 0);
  }
}

/** The minimum bounds the number of pieces. */
function weightOf({ bytes }: Piece): number {
  return Math.max(bytes.length, REQUEST_BYTES);
}

/** The span from the first byte that no piece has to the end of the last such byte. */
function missingSpan(pieces: readonly Piece[], totalBytes: number): [number, number] {
  const sorted = pieces.toSorted((a, b) => a.start - b.start);
  let [from, to] = [0, totalBytes];
  for (const { start, bytes } of sorted) if (start <= from) from = Math.max(from, start + bytes.length);
  for (const { start, bytes } of sorted.reverse()) if (start + bytes.length >= to) to = Math.min(to, start);
  return [from, to];
}

function unpooled(part: ObjectPart | null): ObjectPart | null {
  if (part?.release === undefined) return part;
  const bytes = new Uint8Array(part.bytes);
  part.release();
  return { bytes, totalBytes: part.totalBytes };
}
