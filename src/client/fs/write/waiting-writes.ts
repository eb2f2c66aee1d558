/**
 * The memory of writes that wait for a range, for credit or for buffer space. The next request overwrites the request buffer, so each needs
 * a copy of its bytes. Beyond a fixed allowance, the copies take the place of as much of L1.
 *
 * A thread has one ordinary write in flight. But the kernel sends all parts of an O_DIRECT or asynchronous write at once, and only its
 * limit of background requests holds them back. The mount cannot stop reading requests instead: a recall may need a later one.
 */
import type { BlockArena } from "#client/cache/memory/block-arena.ts";
import { freeMemory } from "#common/process/free-memory.ts";
import { MIB } from "#common/protocol/limits.ts";

/** The copies that need no memory of L1. They are part of the mount's fixed need. */
const OWN_BYTES = 24 * MIB;
/** The part of cache_l1_max that writes in flight can fill: a quarter in the journal, and as much that L1 lends for copies. */
const IN_FLIGHT_PART = 1 / 2;

/** The bytes of writes that the kernel may have in flight, so that a mount with this cache_l1_max stays within its memory. */
export function inFlightMaxBytes(cacheL1MaxBytes: number): number {
  return OWN_BYTES + cacheL1MaxBytes * IN_FLIGHT_PART;
}

export class WaitingWrites {
  readonly #arena: BlockArena;
  /** The loans of L1's memory. Each function repays 1 MiB to L1. */
  readonly #loans: (() => void)[] = [];
  #bytes = 0;

  constructor(arena: BlockArena) {
    this.#arena = arena;
  }

  /** Copies the bytes of a write. The caller must pass the copy to free(). */
  copy(data: Uint8Array): Uint8Array {
    this.#bytes += data.length;
    const loan = this.#loans.length < this.#loansNeeded ? this.#arena.lend(MIB) : null;
    if (loan !== null) this.#loans.push(loan);
    // Copy with the constructor: slice() of a Buffer would be a view of the request's memory.
    return new Uint8Array(data);
  }

  /** Zeroes the plaintext, and frees it at once: the garbage collector would let hundreds of MiB pile up. */
  free(copy: Uint8Array): void {
    this.#bytes -= copy.length;
    freeMemory(copy.fill(0));
    this.#repay(this.#loansNeeded);
  }

  /** Waits for cells of L1. It repays all loans first, because an earlier waiter may need their cells. */
  takeCells(count: number): Promise<number[]> {
    this.#repay(0);
    return this.#arena.take(count);
  }

  get #loansNeeded(): number {
    return Math.max(0, Math.floor((this.#bytes - OWN_BYTES) / MIB));
  }

  #repay(remainingCount: number): void {
    for (const repay of this.#loans.splice(remainingCount)) repay();
  }
}
