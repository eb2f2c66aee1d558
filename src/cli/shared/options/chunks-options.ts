/** Parses and validates the options that locate a chunk store and connect to it. */
import { resolve } from "node:path";
import { CHUNKS_EXPECTED, ENDPOINT_PATTERN, parseChunksPlace, REGION_PATTERN } from "#common/config/chunks-place.ts";
import { isRemoteHttp } from "#common/config/loopback.ts";
import { parseSize } from "#common/config/syntax/units.ts";
import { usageError } from "#common/process/failure.ts";
import type { ChunkStoreOptions } from "#node/chunks/open-stores.ts";
import type { StoredAccess } from "#node/chunks/place-file.ts";
import { UsageError } from "../usage-error.ts";

export interface ChunksOptions {
  readonly chunks?: string | undefined;
  readonly s3Endpoint?: string | undefined;
  readonly s3Region?: string | undefined;
  readonly s3Credentials?: string | undefined;
  readonly chunkCacheMax?: string;
  readonly cephConf?: string;
  readonly cephUser?: string;
  readonly insecureStore?: boolean | undefined;
}

/** @throws CommandError: malformed, or plain HTTP to another host without --insecure-store */
function checkS3Endpoint(endpoint: string | undefined, insecure = false): void {
  if (endpoint === undefined) return;
  if (!ENDPOINT_PATTERN.test(endpoint)) throw usageError("--s3-endpoint: expected http(s)://HOST[:PORT]");
  if (!insecure && isRemoteHttp(endpoint))
    throw usageError(`--s3-endpoint ${endpoint}: not encrypted; use https://, or give --insecure-store`);
}

/**
 * The connection settings of the --chunks store, to be saved for all nodes. @throws CommandError, also for options of another store type
 */
export function accessOf(options: ChunksOptions, option = "--chunks"): StoredAccess {
  const { place, endpoint, region, credentials, cephConf, cephUser, insecure } = chunksOf(options);
  if (place?.kind !== "s3" && (endpoint ?? credentials) !== undefined)
    throw new UsageError(`--s3-endpoint and --s3-credentials need ${option} s3://BUCKET/PREFIX`);
  if (place?.kind !== "s3" && options.s3Region !== undefined) throw new UsageError(`--s3-region needs ${option} s3://BUCKET/PREFIX`);
  if (place?.kind !== "rados" && (cephConf ?? cephUser) !== undefined)
    throw new UsageError(`--ceph-conf and --ceph-user need ${option} rados://POOL/NAMESPACE`);
  return place?.kind === "s3" ? { endpoint, region, credentials, insecure } : { cephConf, cephUser, insecure };
}

/** `defaults` come from the cluster file, and fill in missing options. @throws CommandError */
export function chunksOf(options: ChunksOptions, defaults: StoredAccess = {}): ChunkStoreOptions {
  const { chunks, s3Endpoint, s3Region, s3Credentials, cephConf, cephUser, chunkCacheMax = "0" } = options;
  const place = chunks === undefined ? undefined : parseChunksPlace(chunks);
  // A URL with a user and password is rejected too: the process list would show them.
  if (place === null) throw usageError(`--chunks: expected ${CHUNKS_EXPECTED}`);
  const insecure = options.insecureStore ?? defaults.insecure;
  checkS3Endpoint(s3Endpoint, insecure);
  if (s3Region !== undefined && !REGION_PATTERN.test(s3Region))
    throw usageError("--s3-region: expected the name of a region, such as eu-west-1");
  const cacheMaxBytes = parseSize(chunkCacheMax);
  if (cacheMaxBytes === null) throw usageError(`--chunk-cache-max ${chunkCacheMax}: expected a size, such as 100G`);
  return {
    place,
    cacheMaxBytes,
    endpoint: s3Endpoint ?? defaults.endpoint,
    region: s3Region ?? process.env.AWS_REGION ?? process.env.AWS_DEFAULT_REGION ?? defaults.region,
    credentials: s3Credentials === undefined ? defaults.credentials : resolve(s3Credentials),
    cephConf: cephConf === undefined ? defaults.cephConf : resolve(cephConf),
    // Also accept "client.NAME", as keyrings spell it.
    cephUser: cephUser?.replace(/^client\./, "") ?? defaults.cephUser,
    insecure,
  };
}
