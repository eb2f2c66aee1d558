/** The random key of an encrypted pool, and the keys derived from it. */
import { randomFillSync } from "node:crypto";
import { hkdf32 } from "#client/crypto/hmac.ts";
import { secretCopy } from "#client/crypto/key-wrap.ts";

/** The file that holds the key, wrapped: stored-key.ts. */
export const POOL_KEY_FILE = "pool.key";
const POOL_KEY_BYTES = 32;

export function newPoolKey(): Uint8Array {
  return randomFillSync(secretCopy(new Uint8Array(POOL_KEY_BYTES)));
}

/** Derives a key of 32 bytes for one purpose, such as "blocks". The caller must zero it. */
export function poolSubkey(key: Uint8Array, purpose: string): Uint8Array {
  return hkdf32(key, new Uint8Array(0), Buffer.from(`kiseki/v1/pool\0${purpose}`));
}
