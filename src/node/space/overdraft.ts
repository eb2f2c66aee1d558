/**
 * The bytes by which a quota may be exceeded. Renames, truncations, changes of attributes and accepted writes can need space, above all
 * under a snapshot, and must work at the limit too. A node cannot tell them from a modified client's deltas, so their sum is bounded.
 * Only the bytes that they add count, and so they also work far above a limit that was lowered.
 */
import { MIB } from "#common/protocol/limits.ts";

/** The overdraft is this much, plus LIMIT_PART of the limit: the attributes of some 100,000 files under a snapshot. */
const BASE_BYTES = 16 * MIB;
const LIMIT_PART = 1 / 32;
/** Ordinary deltas may use half of the overdraft. The rest is kept for deltas that free space or store accepted writes. */
const ORDINARY_PART = 1 / 2;

export class Overdraft {
  #usedBytes = 0;

  /**
   * Takes the part of `bytes` that does not fit below the limit.
   * @param freeBytes below the limit; negative above it
   * @returns that part; null if the overdraft is exhausted
   */
  take(limit: number, freeBytes: number, bytes: number, isUrgent: boolean): number | null {
    this.#usedBytes = Math.min(this.#usedBytes, Math.max(0, -freeBytes));
    const taken = Math.max(0, bytes - Math.max(0, freeBytes));
    if (this.#usedBytes + taken > (BASE_BYTES + limit * LIMIT_PART) * (isUrgent ? 1 : ORDINARY_PART)) return null;
    this.#usedBytes += taken;
    return taken;
  }

  /** The write has failed. */
  giveBack(bytes: number): void {
    this.#usedBytes = Math.max(0, this.#usedBytes - bytes);
  }
}
