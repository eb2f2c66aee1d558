/**
 * The node's registered memory. A transfer borrows as many bytes as its body has, for as long as the store needs them, so this bounds the
 * bytes in flight and not the requests. Adapters pin it, so it grows in segments under load and shrinks again.
 */

import { NodeError } from "#common/protocol/errors.ts";
import { CHUNK_MAX_BYTES, KIB } from "#common/protocol/limits.ts";
import { alignedBytes, FreeRanges } from "#common/transport/rdma/free-ranges.ts";
import { MappedMemory, preferHugePages } from "#ffi/libc/memory.ts";
import type { BufferMemory } from "./messages.ts";

/** A store's trailer, and a page at either end for reads with O_DIRECT. */
export const SLACK_BYTES = 16 * KIB;
export const BUFFER_MAX_BYTES = CHUNK_MAX_BYTES + SLACK_BYTES;
/** A segment has 32 MiB. */
const SEGMENT_BYTES = 8 * BUFFER_MAX_BYTES;
/** All segments together have 288 MiB. */
const SEGMENTS_MAX = 9;
/**
 * One tenant may hold 64 whole chunks. The last segment is left to other tenants, because the buffers of a frozen client are not freed for
 * seconds.
 */
const TENANT_MAX_BYTES = (SEGMENTS_MAX - 1) * SEGMENT_BYTES;
/** A further segment is released after this long without use. One that could not be pinned is tried again as late. */
const IDLE_MS = 10_000;

/** Registers memory with the endpoints. */
export interface Registrar {
  /** Resolves to whether all endpoints have registered the memory. */
  register(memory: BufferMemory): Promise<boolean>;
  /** Resolves when the memory can be unmapped. */
  deregister(memory: BufferMemory): Promise<void>;
}

export interface TransferBuffer {
  readonly segment: BufferMemory;
  /** The buffer's offset in its segment. */
  readonly offset: number;
  readonly bytes: Uint8Array;
  /** The fabric still uses the buffer, although its request has failed. */
  stall(): void;
  release(): void;
}

class Segment {
  readonly memory = new MappedMemory(SEGMENT_BYTES);
  readonly place: BufferMemory = { address: this.memory.address, bytes: SEGMENT_BYTES };
  readonly free = new FreeRanges(SEGMENT_BYTES);
  buffers = 0;
  /** Whether the segment was used since the last look for idle segments. */
  wasUsed = true;

  constructor() {
    // The disk reads and writes these buffers directly, and is faster with few pieces.
    preferHugePages(this.memory.bytes.buffer);
  }
}

interface Share {
  heldBytes: number;
  readonly waiters: (PromiseWithResolvers<TransferBuffer> & { readonly bytes: number })[];
}

export class TransferBuffers {
  readonly #registrar: Registrar;
  readonly #first = new Segment();
  #segments = [this.#first];
  readonly #shares = new Map<string, Share>();
  /** Shares that have waiters. */
  readonly #waiting = new Set<Share>();
  /** Borrowed buffers that are not stalled. */
  #active = 0;
  #growth: "allowed" | "pending" | "refused" = "allowed";
  #failure: NodeError | null = null;
  readonly #timer: ReturnType<typeof setInterval>;

  constructor(registrar: Registrar, idleMs = IDLE_MS) {
    this.#registrar = registrar;
    this.#timer = setInterval(() => this.#shrink(), idleMs).unref();
  }

  /** The segment that stays. Each endpoint registers it when it opens. */
  get permanent(): BufferMemory {
    return this.#first.place;
  }

  /** Waits for at least `bytes`, up to BUFFER_MAX_BYTES. @throws NodeError "fabric" */
  take(tenant: string, bytes: number): Promise<TransferBuffer> {
    if (this.#failure !== null) return Promise.reject(this.#failure);
    const share = this.#shares.get(tenant) ?? { heldBytes: 0, waiters: [] };
    this.#shares.set(tenant, share);
    const waiter = { ...Promise.withResolvers<TransferBuffer>(), bytes: alignedBytes(bytes) };
    share.waiters.push(waiter);
    this.#waiting.add(share);
    this.#serve();
    return waiter.promise;
  }

  /** The waiting tenant that holds least goes first. */
  #serve(): void {
    while (this.#waiting.size > 0) {
      const share = this.#waiting.values().reduce((least, each) => (each.heldBytes < least.heldBytes ? each : least));
      const waiter = share.waiters[0] as Share["waiters"][number];
      const isAllowed = share.heldBytes + waiter.bytes <= TENANT_MAX_BYTES;
      const buffer = isAllowed ? this.#lend(share, waiter.bytes) : null;
      if (buffer === null && isAllowed) this.#grow();
      if (buffer === null && (this.#active > 0 || this.#growth === "pending")) return;
      share.waiters.shift();
      if (share.waiters.length === 0) this.#waiting.delete(share);
      if (buffer === null) waiter.reject(new NodeError("fabric", "all RDMA buffers are held by stalled transfers"));
      else waiter.resolve(buffer);
    }
  }

  #lend(share: Share, bytes: number): TransferBuffer | null {
    for (const segment of this.#segments) {
      const range = segment.free.take(bytes);
      if (range === null) continue;
      segment.buffers++;
      share.heldBytes += bytes;
      this.#active++;
      let isStalled = false;
      const stall = (): void => {
        isStalled = true;
        this.#active--;
        this.#serve();
      };
      const release = (): void => {
        if (!isStalled) this.#active--;
        share.heldBytes -= bytes;
        segment.free.release(range);
        segment.buffers--;
        segment.wasUsed = true;
        if (this.#failure !== null && segment.buffers === 0) segment.memory.close();
        this.#serve();
      };
      return { segment: segment.place, offset: range.at, bytes: segment.memory.bytes.subarray(range.at, range.at + bytes), stall, release };
    }
    return null;
  }

  #grow(): void {
    if (this.#growth !== "allowed" || this.#segments.length >= SEGMENTS_MAX) return;
    const segment = new Segment();
    this.#growth = "pending";
    void this.#registrar.register(segment.place).then((isRegistered) => {
      this.#growth = isRegistered ? "allowed" : "refused";
      if (isRegistered && this.#failure === null) this.#segments.push(segment);
      else segment.memory.close();
      this.#serve();
    });
  }

  #shrink(): void {
    if (this.#growth === "refused") this.#growth = "allowed";
    const idle = this.#segments.filter((segment) => segment !== this.#first && segment.buffers === 0 && !segment.wasUsed);
    this.#segments = this.#segments.filter((segment) => !idle.includes(segment));
    for (const segment of this.#segments) segment.wasUsed = false;
    for (const { place, memory } of idle) void this.#registrar.deregister(place).then(() => memory.close());
  }

  /** Fails all waiters, and unmaps each segment when its last buffer is released. */
  close(failure: NodeError): void {
    this.#failure = failure;
    clearInterval(this.#timer);
    for (const { waiters } of this.#waiting) for (const { reject } of waiters.splice(0)) reject(failure);
    this.#waiting.clear();
    for (const { buffers, memory } of this.#segments.splice(0)) if (buffers === 0) memory.close();
  }
}
