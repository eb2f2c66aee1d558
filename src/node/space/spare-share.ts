/** The share of a quota or a disk that background work may take. spare-space.ts has the overview. */
import { CHUNK_MAX_BYTES } from "#common/protocol/limits.ts";

/** Background work takes at most this part of the space that would be free without it. */
export const SPARE_PART = 1 / 4;

/** A quota or a disk. */
export interface SpaceBound {
  readonly freeBytes: number;
  /** The loans and the garbage that background work has there. */
  readonly takenBytes: number;
}

/** `leastBytes` is the smallest step of the work. One such step may exceed the share, or a nearly full quota could never be compacted. */
export function spareBytes({ freeBytes, takenBytes }: SpaceBound, leastBytes: number): number {
  const share = Math.floor((freeBytes + takenBytes) * SPARE_PART) - takenBytes;
  return takenBytes === 0 && leastBytes <= freeBytes ? Math.max(share, leastBytes) : share;
}

/** How much garbage of background work a tenant's quota leaves out. It has a bound, because any client can call its delta a relocation. */
export function exemptBytes(garbageBytes: number, limitBytes: number | undefined): number {
  return limitBytes === undefined ? 0 : Math.min(garbageBytes, Math.floor(limitBytes * SPARE_PART) + CHUNK_MAX_BYTES);
}
