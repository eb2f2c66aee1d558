/** Connects a client with the kept pools of cache_shared. */
import { createHash } from "node:crypto";
import { readFile } from "node:fs/promises";
import { join } from "node:path";
import { type Origin, originSchema } from "#client/cache/kept/kept-record.ts";
import { deletePoolsOf } from "#client/cache/kept/own-directories.ts";
import { saveLatest } from "#client/cache/pool/save-latest.ts";
import type { KeptSettings } from "#client/staging/kept/keeper-options.ts";
import { KEPT_TTL_MS } from "#common/config/mount-config.ts";
import { warnAtStartup } from "#common/process/lifecycle/startup-warnings.ts";
import { nodeCacheLimitBytes } from "#common/protocol/model/policy.ts";
import { namespaceOf, snapshotAddress } from "#common/protocol/model/snapshots.ts";
import type { CacheBasis } from "./cache-basis.ts";
import type { ClientJob } from "./client-job.ts";
import { listSnapshots } from "./find-snapshot.ts";

/** The file in a mount's own pool with the origin that a node has confirmed, for the mount's next process in an outage. */
const ORIGIN_FILE = "origin.json";

export const KEEPING_FORBIDDEN = "the cache policy does not allow cache_shared";

/** Returns null unless the client shows a snapshot, has cache_shared, and may use it. */
export function keptSettings(job: ClientJob, basis: CacheBasis): KeptSettings | null {
  const { config, log } = job;
  const { namespaces, policy, settings } = basis;
  const [address] = namespaces === "all" || namespaces.length > 1 ? [] : namespaces;
  if (config.cacheShared == null || config.snapshot === null || address === undefined) return null;
  if (policy.wipe_required === true) {
    log.warn({}, `${KEEPING_FORBIDDEN}: datasets end with this mount`);
    warnAtStartup(`${KEEPING_FORBIDDEN}: datasets end with this mount; see: kiseki policy show-effective`);
    return null;
  }
  return {
    path: config.cacheShared,
    origin: originOf(job, basis, address, config.snapshot),
    maxBytes: settings.cacheL2MaxBytes,
    directoryMaxBytes: (bytes) => Math.min(nodeCacheLimitBytes(policy, bytes), config.cacheDirMaxBytes ?? Number.POSITIVE_INFINITY),
    ttlMs: config.cacheSharedTtlMs ?? KEPT_TTL_MS,
  };
}

function originOf(
  { credentials, former }: ClientJob,
  { session, pool }: CacheBasis,
  address: string,
  name: string,
): KeptSettings["origin"] {
  const { node, link } = session;
  const namespace = namespaceOf(address);
  const path = pool === null ? null : join(pool.path, ORIGIN_FILE);
  let mayInherit = former != null;
  return async () => {
    const inherits = mayInherit && !node.connected && !node.isUnauthorized;
    mayInherit = false;
    const inherited = inherits && path !== null ? await storedOrigin(path) : null;
    if (inherited !== null) return inherited;
    const found = (await listSnapshots(node, namespace, name)).find(({ id }) => snapshotAddress(namespace, id) === address);
    if (found === undefined) return null;
    const { cluster, tenant } = credentials;
    const authority = createHash("sha256").update(link.tls.ca).digest("hex");
    const origin: Origin = { cluster, authority, tenant, namespace, snapshot: { name, id: found.id, createdMs: found.createdMs } };
    if (path !== null) pool?.whenOwned(() => void saveLatest(path, JSON.stringify(origin)).catch(() => undefined));
    return origin;
  };
}

function storedOrigin(path: string): Promise<Origin | null> {
  return readFile(path, "utf8")
    .then((text) => originSchema.parse(JSON.parse(text)))
    .catch(() => null);
}

/** Deletes this user's kept pools of a shredded tenant, or of one deleted namespace. Never rejects. */
export async function deleteKeptPools({ config, credentials: { cluster, tenant }, log }: ClientJob, namespace?: string): Promise<void> {
  try {
    const pools = await deletePoolsOf({ cluster, tenant, ...(namespace !== undefined && { namespace }) }, config.cacheShared ?? null);
    if (pools > 0) log.info({ pools }, "deleted the kept pools of data that no longer exists");
  } catch (err) {
    log.warn({ err }, "cannot delete the kept pools of data that no longer exists; use kiseki stage --delete-kept");
  }
}
