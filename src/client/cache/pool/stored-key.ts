/**
 * A pool's key in the only form that leaves its process: wrapped (RFC 3394) in a key that derives from the record keys of all the pool's
 * namespaces. Any credentials for those namespaces can derive it, but only with the tenant's wrapped data keys, which a node hands out.
 */
import { readFile } from "node:fs/promises";
import { join } from "node:path";
import { aeskw } from "@noble/ciphers/aes.js";
import { z } from "zod";
import { KeyLabel } from "#client/crypto/epoch-keys.ts";
import type { SealedGrant } from "#client/crypto/grant-keys.ts";
import { hkdf32 } from "#client/crypto/hmac.ts";
import type { KeyRing } from "#client/crypto/key-ring.ts";
import { secretCopy, wrapKey } from "#client/crypto/key-wrap.ts";
import { codeOf } from "#common/code-of.ts";
import { readJsonOrNull } from "#common/or-default.ts";
import { POOL_KEY_FILE } from "./pool-key.ts";

/** The placeholder for the namespace of a pool that may hold any. No namespace has this name, so no grant has its key. */
export const WHOLE_TENANT = "*";

export const storedKeySchema = z.object({ epoch: z.int().positive(), namespaces: z.array(z.string()).min(1), wrapped: z.base64() });
export type StoredKey = z.infer<typeof storedKeySchema>;
export type KeyScope = Omit<StoredKey, "wrapped">;

/** The caller must zero it. @throws IntegrityError if the ring lacks a key */
function wrappingKey(ring: KeyRing, poolId: string, { epoch, namespaces }: KeyScope): Uint8Array {
  if (namespaces.length === 0) throw new RangeError("the key of a pool: expected at least one namespace");
  let key: Uint8Array = Uint8Array.fromHex(poolId);
  for (const ns of namespaces) {
    const [secret, salt] = [ring.derive(KeyLabel.record, ns, epoch), key];
    key = hkdf32(secret, salt, Buffer.from("kiseki/v1/pool-wrap"));
    secret.fill(0);
    salt.fill(0);
  }
  return key;
}

export function wrapPoolKey(ring: KeyRing, poolId: string, scope: KeyScope, key: Uint8Array): StoredKey {
  const wrapping = wrappingKey(ring, poolId, scope);
  const wrapped = wrapKey(wrapping, key).toBase64();
  wrapping.fill(0);
  return { ...scope, wrapped };
}

/** Unwraps a pool's key. Returns null if it is corrupt, belongs to another pool, or the ring lacks a key. */
export function unwrapPoolKey(ring: KeyRing, poolId: string, stored: StoredKey): Uint8Array | null {
  let wrapping: Uint8Array | undefined;
  try {
    wrapping = wrappingKey(ring, poolId, stored);
    const plain = aeskw(wrapping).decrypt(Uint8Array.fromBase64(stored.wrapped));
    const key = secretCopy(plain);
    plain.fill(0);
    return key;
  } catch {
    return null;
  } finally {
    wrapping?.fill(0);
  }
}

/** `grant` undefined: the tenant's own credentials. */
export function reachesAll(grant: SealedGrant | undefined, namespaces: readonly string[]): boolean {
  return grant === undefined || new Set(namespaces).isSubsetOf(new Set(grant.namespaces.map(({ ns }) => ns)));
}

/** The pool's wrapped key, or null if the file is missing or invalid. */
export function readStoredKey(poolPath: string): StoredKey | null {
  return readJsonOrNull(join(poolPath, POOL_KEY_FILE), storedKeySchema);
}

/** Like readStoredKey, off the request loop. @throws a system error other than ENOENT, which says nothing about the key */
export async function readStoredKeyInBackground(poolPath: string): Promise<StoredKey | null> {
  try {
    return storedKeySchema.parse(JSON.parse(await readFile(join(poolPath, POOL_KEY_FILE), "utf8")));
  } catch (error) {
    if (error instanceof SyntaxError || error instanceof z.ZodError || codeOf(error) === "ENOENT") return null;
    throw error;
  }
}
