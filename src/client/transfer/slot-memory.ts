/** The memory that a thread exposes to chunk servers. Each transfer takes a slot of its own size. */

import { RDMA_MEMORY_MAX_BYTES, SEALED_CHUNK_MAX_BYTES } from "#common/protocol/limits.ts";
import { alignedBytes, FreeRanges, type MemoryRange } from "#common/transport/rdma/free-ranges.ts";
import { MappedMemory } from "#ffi/libc/memory.ts";

/** The slot of a whole chunk. */
export const SLOT_BYTES = alignedBytes(SEALED_CHUNK_MAX_BYTES);

/** A stream, written or read, has at most this part of the arena in flight. */
const STREAM_PART = 1 / 3;
/** The slots for other transfers during a stream. */
const SPARE_SLOTS = 4;

/** A Worker's memory, in whole chunks: enough for a stream, within its share of what a mount may pin. */
export function slotsFor(arenaBytes: number, workers: number): number {
  const share = Math.floor(RDMA_MEMORY_MAX_BYTES / workers / SLOT_BYTES);
  return Math.max(1, Math.min(share, Math.ceil((STREAM_PART * arenaBytes) / SLOT_BYTES) + SPARE_SLOTS));
}

interface Waiter {
  readonly bytes: number;
  readonly settle: (slot: MemoryRange | null) => void;
}

export class SlotMemory {
  readonly mapped: MappedMemory;
  readonly #free: FreeRanges;
  readonly #waiters = new Set<Waiter>();

  /** @param slots its size, in whole chunks */
  constructor(slots: number) {
    this.mapped = new MappedMemory(slots * SLOT_BYTES);
    this.#free = new FreeRanges(this.mapped.length);
  }

  /** Takes a slot. Returns null if none became free within `waitMs`. */
  take(bytes: number, waitMs: number): MemoryRange | Promise<MemoryRange | null> {
    const slot = this.#free.take(bytes);
    if (slot !== null) return slot;
    return new Promise((resolve) => {
      const settle = (found: MemoryRange | null): void => {
        clearTimeout(timer);
        this.#waiters.delete(waiter);
        resolve(found);
      };
      const waiter = { bytes, settle };
      const timer = setTimeout(() => settle(null), waitMs);
      this.#waiters.add(waiter);
    });
  }

  release(slot: MemoryRange): void {
    this.#free.release(slot);
    // Smallest first, so that an application's read does not wait behind read-ahead.
    for (const { bytes, settle } of [...this.#waiters].sort((a, b) => a.bytes - b.bytes)) {
      const found = this.#free.take(bytes);
      if (found === null) return;
      settle(found);
    }
  }

  /** No endpoint may have it registered. */
  close(): void {
    for (const { settle } of this.#waiters) settle(null);
    this.mapped.close();
  }
}
