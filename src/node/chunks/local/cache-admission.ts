/**
 * Decides which chunk reads fill the page cache. Filling it takes two thirds of a read's CPU time (0.4 s for a GiB, compared with 0.1 s for
 * O_DIRECT), and pays only if the data is still there at its next read.
 * - The first read of a part bypasses the cache, so that a single pass does not pollute it.
 * - A later read fills it, so that clients that read the same data share it.
 * - While most filled parts are evicted before their next read, as in epochs over a dataset larger than memory, only a sample is admitted.
 */
import { readU32 } from "#common/protocol/codec/big-endian.ts";
import { KIB } from "#common/protocol/limits.ts";

/** Reads of a chunk are tracked by their start, in steps of this size. */
export const PART_BYTES = 512 * KIB;
/** Parts are hashed to this many slots of a byte: 200 GiB of pictures in 2 MiB. A collision only costs a poor decision. */
const SLOTS = 2 ** 21;
/** A slot has this flag, and above it a nonzero tag of its part. */
const WAS_FILLED = 1;
const TAGS = 127;
/** The hit ratio is a moving average over about this many reads. */
const AVERAGED_READS = 64;
/** Below this ratio, fills cost more CPU time than hits save. */
const HIT_RATIO_MIN = 1 / 4;
/** One of this many chunks is admitted anyway, which shows when the cache works again. */
const SAMPLE_EVERY = 16;

export class CacheAdmission {
  readonly #slots = new Uint8Array(SLOTS);
  /** The hit ratio of the reads of filled parts. */
  #hitRatio = 1;

  /** Records a read of a chunk from `offset`. Returns whether it should use the page cache. */
  admits(id: Uint8Array, offset: number): boolean {
    if (this.wouldAdmit(id, offset)) return true;
    this.#slots[slotOf(id, offset)] = tagOf(id);
    return false;
  }

  /** Whether a read should use the page cache, without recording the read. */
  wouldAdmit(id: Uint8Array, offset: number): boolean {
    return this.wasRead(id, offset) && (this.#hitRatio >= HIT_RATIO_MIN || (id[4] ?? 0) % SAMPLE_EVERY === 0);
  }

  wasRead(id: Uint8Array, offset: number): boolean {
    return ((this.#slots[slotOf(id, offset)] as number) & ~WAS_FILLED) === tagOf(id);
  }

  /** Records whether an admitted read has found its part in the cache. */
  found(id: Uint8Array, offset: number, isCached: boolean): void {
    const slot = slotOf(id, offset);
    if (this.#slots[slot] === (tagOf(id) | WAS_FILLED)) this.#hitRatio += (Number(isCached) - this.#hitRatio) / AVERAGED_READS;
    this.#slots[slot] = tagOf(id) | (isCached ? WAS_FILLED : 0);
  }

  /** Call it when an admitted read has ended. Until then, other reads of the part are no sign of an eviction. */
  filled(id: Uint8Array, offset: number): void {
    const slot = slotOf(id, offset);
    if (this.#slots[slot] === tagOf(id)) this.#slots[slot] = tagOf(id) | WAS_FILLED;
  }
}

/** An id is a keyed hash, so any of its bytes are evenly distributed. */
function slotOf(id: Uint8Array, offset: number): number {
  return ((readU32(id, 0) >>> 8) + Math.floor(offset / PART_BYTES)) % SLOTS;
}

function tagOf(id: Uint8Array): number {
  return (((id[3] ?? 0) % TAGS) + 1) << 1;
}
