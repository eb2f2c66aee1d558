/**
 * Ties the id of a chunk to its namespace, in a way that any node can check without a key or a lookup. A grant therefore cannot upload
 * under an id that the writers of another namespace will use. Ids of tenant epochs, and those that 0.3.0 has written, have no mark.
 *
 *     digest    20 bytes   the start of the content's keyed hash (client/crypto/chunk-seal.ts)
 *     magic      5 bytes
 *     variant    1 byte    0, unless the node refused the lower variants because their chunks are corrupt, lost or forged
 *     check      6 bytes   the start of SHA-256(the above | the namespace's original name)
 */
import { createHash } from "node:crypto";
import { byteText } from "../codec/byte-text.ts";
import { CHUNK_ID_BYTES } from "../limits.ts";

const DIGEST_BYTES = 20;
/** An id without a mark has these bytes once in 2^40. */
const MAGIC = Buffer.from("kskns");
const VARIANT_AT = DIGEST_BYTES + MAGIC.length;
const CHECK_AT = VARIANT_AT + 1;

/** `hash` is the content's keyed hash, or any id of that content. */
export function markedChunkId(hash: Uint8Array, namespace: string, variant = 0): Uint8Array {
  const id = new Uint8Array(CHUNK_ID_BYTES);
  id.set(hash.subarray(0, DIGEST_BYTES));
  id.set(MAGIC, DIGEST_BYTES);
  id[VARIANT_AT] = variant;
  const check = createHash("sha256").update(id.subarray(0, CHECK_AT)).update(namespace).digest();
  id.set(check.subarray(0, CHUNK_ID_BYTES - CHECK_AT), CHECK_AT);
  return id;
}

export function isMarked(id: Uint8Array): boolean {
  return MAGIC.equals(id.subarray(DIGEST_BYTES, VARIANT_AT));
}

export function isMarkedFor(id: Uint8Array, namespace: string): boolean {
  return Buffer.compare(id, markedChunkId(id, namespace, id[VARIANT_AT])) === 0;
}

/** Equal for all ids of one content under one key, marked or not. */
export function digestOf(id: Uint8Array): string {
  return byteText(id, 0, DIGEST_BYTES);
}
