/**
 * Reusable buffers for block and chunk bodies. Allocating 4 MiB costs 1,024 page faults, and more in a virtual machine that returns idle
 * memory to its host.
 */

import { BLOCK_BYTES, CHUNK_MAX_BYTES } from "#common/protocol/limits.ts";
import { contiguousBuffer } from "#ffi/libc/memory.ts";

/** Below this size, the runtime's allocator is as fast. */
const POOLED_MIN_BYTES = 32 * 1024;
const PAGE_BYTES = 4_096;
/** Space for the chunk header, the tags, a store's trailer, and a page at either end for O_DIRECT alignment. */
const SPARE_BYTES = 4 * PAGE_BYTES;
/** Size classes: a block, and a quarter, half and whole chunk. All are whole pages, for O_DIRECT. */
const SIZES_BYTES = [BLOCK_BYTES, CHUNK_MAX_BYTES / 4, CHUNK_MAX_BYTES / 2, CHUNK_MAX_BYTES].map((bytes) => bytes + SPARE_BYTES);
/** Free buffers of each size that are kept: 16 MB of the smallest, of which many clients have many in flight, and 64 MB of the largest. */
const FREE_MAX = [192, 16, 16, 16];

const free: ArrayBufferLike[][] = SIZES_BYTES.map(() => []);
/** Buffers in use, with their requested length. One that is never returned is garbage collected. */
const lent = new WeakMap<ArrayBufferLike, number>();

/** Returns `length` uninitialized bytes (at most CHUNK_MAX_BYTES and a few pages). From POOLED_MIN_BYTES on, they start at a page. */
export function takeBuffer(length: number): Uint8Array {
  const size = length < POOLED_MIN_BYTES ? -1 : SIZES_BYTES.findIndex((bytes) => bytes >= length);
  if (size < 0) return Buffer.allocUnsafeSlow(length);
  const memory = free[size]?.pop() ?? contiguousBuffer(SIZES_BYTES[size] as number);
  lent.set(memory, length);
  return Buffer.from(memory, 0, length);
}

/** Extends a whole buffer from takeBuffer by `more` unused bytes. null if it is not pooled or lacks the space. */
export function withSpare(bytes: Uint8Array, more: number): Uint8Array | null {
  const { buffer, byteOffset, length } = bytes;
  const hasSpace = lent.get(buffer) === length && byteOffset === 0 && length + more <= buffer.byteLength;
  return hasSpace ? new Uint8Array(buffer, 0, length + more) : null;
}

/** Returns a buffer to the pool. No view of its memory may be used afterwards. Ignores memory that is not pooled. */
export function giveBuffer(bytes: Uint8Array): void {
  if (!lent.delete(bytes.buffer)) return;
  const size = SIZES_BYTES.indexOf(bytes.buffer.byteLength);
  const spare = free[size];
  if (spare !== undefined && spare.length < (FREE_MAX[size] as number)) spare.push(bytes.buffer);
}
