/**
 * The keys that go with a pool to its next process.
 *
 * A start without a node needs the tenant's wrapped data keys. A plaintext pool stores them. An encrypted pool must not: with the credentials
 * they would unwrap its key after a shred or a revocation. So its process keeps them in memory, and hands them to an adopter.
 */
import { join } from "node:path";
import { z } from "zod";
import { PoolError } from "#client/cache/pool/cache-error.ts";
import type { Pool } from "#client/cache/pool/pool.ts";
import { isEncryptedPool } from "#client/cache/pool/pool-id.ts";
import { newPoolKey, POOL_KEY_FILE } from "#client/cache/pool/pool-key.ts";
import { saveLatest } from "#client/cache/pool/save-latest.ts";
import {
  type KeyScope,
  reachesAll,
  readStoredKey,
  type StoredKey,
  storedKeySchema,
  unwrapPoolKey,
  WHOLE_TENANT,
  wrapPoolKey,
} from "#client/cache/pool/stored-key.ts";
import { readWrappedKeys, storeWrappedKeys, wrappedKeysSchema } from "#client/cache/pool/wrapped-keys.ts";
import type { KeyRing, WrappedKey } from "#client/crypto/key-ring.ts";
import { Serial } from "#common/async/serial.ts";
import type { Logger } from "#common/log.ts";
import { namespaceOf } from "#common/protocol/model/snapshots.ts";
import { NARROWER_GRANT, warnOfPool } from "../pool-encryption.ts";

/** The keys that the live process of an encrypted pool hands over. Both are useless without credentials. */
export const handedKeysSchema = z.object({ poolKey: storedKeySchema.optional(), dataKeys: wrappedKeysSchema.optional() });
export type HandedKeys = z.output<typeof handedKeysSchema>;

export class PoolKeys {
  readonly pool: Pool;
  readonly #handed: StoredKey | undefined;
  readonly #log: Logger;
  readonly #writes = new Serial();
  #dataKeys: readonly WrappedKey[] | null;
  /** The ring and the scope that wrap the pool's key. null until unlock(), and for a plaintext pool. */
  #wrapping: { readonly ring: KeyRing; readonly scope: KeyScope } | null = null;

  constructor(pool: Pool, { poolKey, dataKeys }: HandedKeys, log: Logger) {
    this.pool = pool;
    this.#handed = poolKey;
    this.#dataKeys = dataKeys ?? null;
    this.#log = log;
  }

  /** The tenant's wrapped data keys, or null if only a node has them. */
  dataKeys(): readonly WrappedKey[] | null {
    return isEncryptedPool(this.pool.id) ? this.#dataKeys : readWrappedKeys(this.pool.path);
  }

  /** @throws the system's error */
  async keepDataKeys(keys: readonly WrappedKey[]): Promise<void> {
    if (isEncryptedPool(this.pool.id)) this.#dataKeys = keys.map(({ epoch, wrapped }) => ({ epoch, wrapped: Uint8Array.from(wrapped) }));
    else await storeWrappedKeys(this.pool.path, keys);
  }

  /**
   * Gives an inherited pool its key, and stores the key of a new one. `shown`: the namespaces that this process may cache.
   * @throws PoolError if the credentials cannot open a pool that is not yet this process's
   */
  async unlock(ring: KeyRing, shown: readonly string[] | "all"): Promise<void> {
    const { pool } = this;
    if (!isEncryptedPool(pool.id)) return;
    const onDisk = readStoredKey(pool.path);
    const before = pool.isLocked ? this.#inherit(ring, this.#handed ?? onDisk) : null;
    const namespaces = [...new Set([...(before?.namespaces ?? []), ...namespacesOf(ring, shown)])];
    this.#wrapping = { ring, scope: { epoch: before?.epoch ?? ring.newestEpoch, namespaces } };
    if (Bun.deepEquals(onDisk, this.wrapped())) return;
    if (pool.isProvisional || !pool.isOwn) pool.whenOwned(() => void this.store());
    else await this.store();
  }

  /** Returns null if the pool has got a new key, under which its content counts as corrupt. */
  #inherit(ring: KeyRing, stored: StoredKey | null): KeyScope | null {
    const { pool } = this;
    // The former KEK unwraps this pool's key, so no new data may be cached under it.
    if (stored !== null && stored.epoch < ring.replacedAt)
      throw new PoolError("failed", `cache pool ${pool.id} is from before the tenant's key was replaced; mount or stage again without it`);
    const key = stored === null ? null : unwrapPoolKey(ring, pool.id, stored);
    if (key !== null) {
      pool.useKey(key);
      return stored;
    }
    if (pool.isProvisional && stored !== null && !reachesAll(ring.grant, stored.namespaces))
      throw new PoolError("not_yours", `cache pool ${pool.id} ${NARROWER_GRANT}; stage with the mount's credentials, or leave pool_id out`);
    if (this.#handed !== undefined || !pool.isOwn)
      throw new PoolError("not_yours", `cache pool ${pool.id}: these credentials cannot decrypt its key; use those of its process`);
    warnOfPool(this.#log, pool.id, "starts empty, because its key is missing or corrupt; run kiseki stage again");
    pool.useKey(newPoolKey());
    return null;
  }

  /** The pool's key in its wrapped form. Undefined for a plaintext pool, and after a shred. */
  wrapped(): StoredKey | undefined {
    const { id, key } = this.pool;
    if (key === undefined || this.#wrapping === null || this.#wrapping.ring.isWiped) return undefined;
    return wrapPoolKey(this.#wrapping.ring, id, this.#wrapping.scope, key);
  }

  /**
   * The keys for an adopter, as JSON. Once a node has refused this process's credentials, the adopter must get the data keys from a node.
   */
  handOver({ isUnauthorized }: { readonly isUnauthorized: boolean }): z.input<typeof handedKeysSchema> {
    const poolKey = this.wrapped();
    return poolKey === undefined
      ? {}
      : handedKeysSchema.encode({ poolKey, dataKeys: isUnauthorized ? undefined : this.#dataKeys?.slice() });
  }

  /** Replaces the stored key with the pool's present one. Never rejects. */
  store(): Promise<void> {
    const { pool } = this;
    return this.#writes.run(async () => {
      try {
        // A rename alone would leave the former file's blocks on the disk.
        await pool.destroyStoredKey();
        const stored = pool.isOwn ? this.wrapped() : undefined;
        if (stored !== undefined) await saveLatest(join(pool.path, POOL_KEY_FILE), JSON.stringify(stored));
      } catch (error) {
        this.#log.warn({ err: error }, "cannot store the cache pool's wrapped key: the pool's content is lost if this process dies");
      }
    });
  }
}

function namespacesOf({ grant }: KeyRing, shown: readonly string[] | "all"): string[] {
  const named = shown === "all" ? [WHOLE_TENANT] : shown.map(namespaceOf);
  return grant === undefined || reachesAll(grant, named) ? named : grant.namespaces.map(({ ns }) => ns);
}
