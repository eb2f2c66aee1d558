/** Connects a client with the kept pools of cache_shared. */
import { createHash } from "node:crypto";
import { deleteGone } from "#client/cache/kept/kept-deletion.ts";
import type { Origin } from "#client/cache/kept/kept-record.ts";
import { keptTtl } from "#client/cache/kept/kept-ttl.ts";
import { holdInBackground } from "#client/cache/kept/kept-users.ts";
import type { KeptSettings } from "#client/staging/kept/keeper-options.ts";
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
  const { config, credentials, former, supervised, log } = job;
  const { namespaces, policy, settings, session, updateKeys } = basis;
  const { snapshot } = config;
  const [address] = namespaces === "all" || namespaces.length > 1 ? [] : namespaces;
  if (config.cacheShared == null) return null;
  // A live tree keeps no pool, whichever of its namespaces is chosen.
  const mayShowSnapshot = snapshot !== null || credentials.grant?.namespaces.some((granted) => granted.snapshot !== null) === true;
  if (address === undefined && credentials.grant !== undefined && mayShowSnapshot) {
    const message = "cache_shared is not used, because the mount shows several namespaces; choose one of the grant with --namespace";
    log.warn({}, message);
    warnAtStartup(message);
  }
  if (snapshot === null || address === undefined) return null;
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
    ttl: keptTtl(config.cacheSharedTtlMs ?? null, config.isCacheSharedTtlGiven === true),
    fetchKeys: async () => updateKeys((await session.node.call("keyList", {})).response.keys),
    formerHolds: async () => (former == null ? [] : await former.heldPools()),
    noteHolds: (ids) => supervised?.keepHeldPools(ids),
  };
}

/** Holds the kept pools of a crashed process while its successor waits for a node. A live process still holds them itself. */
export async function holdPoolsOfCrashed({ config, former }: ClientJob): Promise<Disposable | null> {
  return config.cacheShared == null || former?.alive !== null
    ? null
    : holdInBackground(config.cacheShared, (await former.heldPools()) ?? []);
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
    const pools = await deleteGone({ cluster, tenant, ...(namespace !== undefined && { namespace }) }, config.cacheShared ?? null);
    if (pools > 0) log.info({ pools }, "deleted the kept pools of data that no longer exists");
  } catch (err) {
    log.warn({ err }, "cannot delete the kept pools of data that no longer exists; use kiseki stage --delete-kept");
  }
}
