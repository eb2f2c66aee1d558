/** Finds the pool in which a dead daemon has staged a dataset, so that a new daemon can resume it. */
import { existsSync } from "node:fs";
import { join } from "node:path";
import { connectWithin } from "#client/assembly/connect.ts";
import { storedAddress } from "#client/assembly/find-snapshot.ts";
import { fetchKeys } from "#client/assembly/keys/fetch-keys.ts";
import { withClient } from "#client/assembly/with-client.ts";
import type { PoolPlace } from "#client/cache/pool/cache-directory.ts";
import { isEncryptedPool } from "#client/cache/pool/pool-id.ts";
import { readStoredKey, unwrapPoolKey } from "#client/cache/pool/stored-key.ts";
import type { Credentials } from "#client/crypto/credentials.ts";
import { KeyRing } from "#client/crypto/key-ring.ts";
import { AS_GIVEN, datasetName } from "#client/staging/datasets.ts";
import { datasetId } from "#client/staging/manifest/dataset-id.ts";
import type { ClientConfig } from "#common/config/mount-config.ts";
import { formatAddress } from "#common/protocol/address.ts";
import { livePools, poolPlaces } from "./pools.ts";

/** Returns the id of a pool that has any of the datasets. @throws TransportError, NodeError: only a node can open an encrypted pool */
export async function findDeadPool(
  config: ClientConfig,
  credentials: Credentials,
  paths: readonly string[],
  stop: AbortSignal,
): Promise<string | null> {
  // These ids come from the disk, which must not decide that new data is staged in plaintext.
  const places = poolPlaces(config.cacheDir, { tenant: credentials.tenant, id: undefined }).filter(
    ({ id }) => config.cacheEncryption === false || isEncryptedPool(id),
  );
  const living = new Set((await livePools(places)).map(({ place }) => place.id));
  const dead = places.filter(({ id }) => !living.has(id));
  const ring = dead.some(({ id }) => isEncryptedPool(id)) ? await openRing(config, credentials, stop) : null;
  try {
    return dead.find((place) => hasAny(place, ring, config, paths))?.id ?? null;
  } finally {
    ring?.wipe();
  }
}

async function openRing(config: ClientConfig, { ca, cert, key, kek, grant }: Credentials, stop: AbortSignal): Promise<KeyRing> {
  const wrapped = await withClient(
    config.dataAddresses.map(formatAddress),
    { ca, cert, key },
    (node) => fetchKeys(node, kek),
    (node) => connectWithin(node, config.connectTimeoutMs, { warn: () => undefined }, stop),
  );
  return KeyRing.open(kek, wrapped, grant);
}

function hasAny({ id: poolId, path: pool }: PoolPlace, ring: KeyRing | null, config: ClientConfig, paths: readonly string[]): boolean {
  const address = config.snapshot === null ? undefined : storedAddress(pool, config.snapshot);
  if (address === null) return false;
  const names = paths.map((path) => datasetName(address === undefined ? config.namespaces : [address], AS_GIVEN, path));
  const stored = readStoredKey(pool);
  const key = isEncryptedPool(poolId) ? ring && stored && unwrapPoolKey(ring, poolId, stored) : undefined;
  if (key === null) return false;
  const ids = names.map((name) => datasetId(name, key));
  key?.fill(0);
  return ids.some((id) => [`${id}.manifest`, `${id}.next`].some((name) => existsSync(join(pool, "staging", name))));
}
