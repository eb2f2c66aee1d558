/** What a chunk costs a namespace. */
import { KIB } from "#common/protocol/limits.ts";

/**
 * A file system gives even the smallest chunk a block. Mounts rarely upload smaller ones. The triggers of stored shards contain this
 * value (metadata/tables/chunk-sizes.ts).
 */
export const CHUNK_CHARGE_MIN_BYTES = 4 * KIB;

/** A chunk's cost in a quota. `bytes` is the chunk's stored size, which is 0 if it is lost. */
export function chargedBytes(bytes: number): number {
  return bytes === 0 ? 0 : Math.max(bytes, CHUNK_CHARGE_MIN_BYTES);
}
