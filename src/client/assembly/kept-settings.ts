/** Connects a client with the kept pools of cache_shared. */
import { createHash } from "node:crypto";
import type { Origin } from "#client/cache/kept/kept-record.ts";
import { deletePoolsOf } from "#client/cache/kept/own-directories.ts";
import type { KeptSettings } from "#client/staging/kept/keeper-options.ts";
import { KEPT_TTL_MS } from "#common/config/mount-config.ts";
import { warnAtStartup } from "#common/process/lifecycle/startup-warnings.ts";
import { nodeCacheLimitBytes } from "#common/protocol/model/policy.ts";
import { namespaceOf, snapshotAddress } from "#common/protocol/model/snapshots.ts";
import type { CacheBasis } from "./cache-basis.ts";
import type { ClientJob } from "./client-job.ts";
import { listSnapshots } from "./find-snapshot.ts";
import type { NodeSession } from "./node-session.ts";

export const KEEPING_FORBIDDEN = "the cache policy does not allow cache_shared";

/** Returns null unless the client shows a snapshot, has cache_shared, and may use it. */
export function keptSettings(job: ClientJob, basis: CacheBasis): KeptSettings | null {
  const { config, log } = job;
  const { namespaces, policy, settings, session } = basis;
  const { snapshot } = config;
  const [address] = namespaces === "all" || namespaces.length > 1 ? [] : namespaces;
  if (config.cacheShared == null || snapshot === null || address === undefined) return null;
  if (policy.wipe_required === true) {
    log.warn({}, `${KEEPING_FORBIDDEN}: datasets end with this mount`);
    warnAtStartup(`${KEEPING_FORBIDDEN}: datasets end with this mount; see: kiseki policy show-effective`);
    return null;
  }
  return {
    path: config.cacheShared,
    origin: () => originOf(job, session, address, snapshot),
    maxBytes: settings.cacheL2MaxBytes,
    directoryMaxBytes: (bytes) => Math.min(nodeCacheLimitBytes(policy, bytes), config.cacheDirMaxBytes ?? Number.POSITIVE_INFINITY),
    ttlMs: config.cacheSharedTtlMs ?? KEPT_TTL_MS,
  };
}

async function originOf({ credentials }: ClientJob, { node, link }: NodeSession, address: string, name: string): Promise<Origin | null> {
  const namespace = namespaceOf(address);
  const found = (await listSnapshots(node, namespace, name)).find(({ id }) => snapshotAddress(namespace, id) === address);
  if (found === undefined) return null;
  const { cluster, tenant } = credentials;
  const authority = createHash("sha256").update(link.tls.ca).digest("hex");
  return { cluster, authority, tenant, namespace, snapshot: { name, id: found.id, createdMs: found.createdMs } };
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
