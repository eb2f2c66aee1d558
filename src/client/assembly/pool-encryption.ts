/** Compares an inherited pool with cache_encryption and the policy. A pool is encrypted, or not, for its whole life. */
import { readdirSync } from "node:fs";
import { join } from "node:path";
import { PoolError } from "#client/cache/pool/cache-error.ts";
import { isEncryptedPool } from "#client/cache/pool/pool-id.ts";
import { reachesAll } from "#client/cache/pool/stored-key.ts";
import type { SealedGrant } from "#client/crypto/grant-keys.ts";
import type { Logger } from "#common/log.ts";
import { warnAtStartup } from "#common/process/lifecycle/startup-warnings.ts";
import type { LentPool } from "./client-job.ts";

export const NARROWER_GRANT = "is encrypted for namespaces that this grant lacks";

export function warnOfPool(log: Logger, id: string, text: string): void {
  const message = `cache pool ${id} ${text}`;
  log.warn({ pool: id }, message);
  warnAtStartup(message);
}

/**
 * The warning for a pool of the other form, or null. `wanted`: see CacheSettings.cacheEncryption.
 * @throws PoolError with `remedy` for a plaintext pool, if encryption is required
 */
export function formWarning(id: string, wanted: boolean | null, remedy = "stage into a new pool"): string | null {
  if (isEncryptedPool(id)) return wanted === false ? "stays encrypted: cache_encryption=off applies only to a new pool" : null;
  if (wanted === true)
    throw new PoolError(
      "failed",
      `cache pool ${id} is not encrypted, but cache_encryption=on or the cache policy requires that; ${remedy}`,
    );
  return wanted === null ? "is not encrypted, and keeps caching plaintext; stage into a new pool, or give cache_encryption=off" : null;
}

/**
 * Whether the new process of a live upgrade continues in the pool at `path`. It replaces a pool of the other form, unless that has staged data.
 * @throws PoolError if it can do neither
 */
export function keepsLentPool(
  { id, key }: LentPool,
  path: string,
  { wanted, grant, log }: { wanted: boolean | null; grant: SealedGrant | undefined; log: Logger },
): boolean {
  const isReached = reachesAll(grant, key?.namespaces ?? []);
  if (isReached && isEncryptedPool(id) === (wanted ?? true)) return true;
  if (["staging", "files"].every((name) => readdirSync(join(path, name)).length === 0)) return false;
  const remedy = "release its datasets with kiseki stage --release-all, and try again";
  if (!isReached) throw new PoolError("not_yours", `cache pool ${id} ${NARROWER_GRANT}; ${remedy}`);
  const warning = formWarning(id, wanted, remedy);
  if (warning !== null) warnOfPool(log, id, warning);
  return true;
}
