/** Creates, adopts and closes the L2 pool of a mount or staging daemon. */

import { closeSync, existsSync } from "node:fs";
import { join } from "node:path";
import type { CacheSettings } from "#client/cache/policy.ts";
import { CacheDirectory, isStill } from "#client/cache/pool/cache-directory.ts";
import { CacheDirectoryError, PoolError } from "#client/cache/pool/cache-error.ts";
import { Pool, type PoolOwner } from "#client/cache/pool/pool.ts";
import { isHeld } from "#client/cache/pool/pool-lock.ts";
import { lockPath } from "#client/cache/pool/pool-record.ts";
import { replacementsDone } from "#client/cache/pool/save-latest.ts";
import type { SpaceLimits } from "#client/cache/pool/space.ts";
import { logWipe } from "#client/cache/pool/wipe.ts";
import { ControlClient } from "#client/control/client.ts";
import { CONTROL_SOCKET } from "#client/control/control.ts";
import type { Credentials } from "#client/crypto/credentials.ts";
import { pollUntil } from "#common/async/poll.ts";
import { codeOf } from "#common/code-of.ts";
import type { ClientConfig } from "#common/config/mount-config.ts";
import type { Logger } from "#common/log.ts";
import { beginFallback } from "#common/metrics/fallbacks.ts";
import { warnAtStartup } from "#common/process/lifecycle/startup-warnings.ts";
import { type EffectivePolicy, nodeCacheLimitBytes } from "#common/protocol/model/policy.ts";
import { scrubInBackground } from "./background-scrub.ts";
import type { FormerClient } from "./client-job.ts";
import { type HandedKeys, handedKeysSchema, PoolKeys } from "./keys/pool-keys.ts";
import { formWarning, keepsLentPool, warnOfPool } from "./pool-encryption.ts";

/** A daemon needs milliseconds, unless it is stopped. */
const RESUME_TIMEOUT_MS = 10_000;
const RESUME_POLL_MS = 5;

/** The pool's future owner. */
export interface PoolUser {
  readonly kind: "mount" | "stage";
  readonly mountpoint: string | null;
  /** The mount option. Default: "/". */
  readonly subdir?: string;
  /** The client only fills kept pools. */
  readonly hasNoPool?: boolean;
}

export interface PoolJob {
  readonly config: Pick<ClientConfig, "cacheDir" | "hasDefaultCacheDir" | "cacheDirMaxBytes" | "cachePoolId">;
  readonly credentials: Pick<Credentials, "tenant" | "cluster" | "grant">;
  readonly settings: Pick<CacheSettings, "cacheMode" | "cacheL2MaxBytes" | "cacheEncryption">;
  readonly policy: EffectivePolicy;
  readonly log: Logger;
}

/**
 * The path of the pool to adopt, or null.
 * @throws CacheDirectoryError if cache_dir is not private to this user
 */
export function adoptedPoolPath({ config, credentials }: Pick<PoolJob, "config" | "credentials">): string | null {
  const { cacheDir, cachePoolId: id } = config;
  return id === null ? null : CacheDirectory.open(cacheDir).poolPath(credentials.tenant, id);
}

/**
 * Returns null if the disk cache is disabled or unavailable. The pool of `former` is borrowed. A pool that pool_id names is
 * provisional until the caller confirms it. The caller must also unlock the result.
 * @throws CacheDirectoryError if cache_dir is not private to this user; PoolError if the requested pool is unavailable
 */
export async function openPool(job: PoolJob, user: PoolUser, former: FormerClient | null = null): Promise<PoolKeys | null> {
  try {
    return await openNewPool(job, user, former);
  } catch (error) {
    const isOptional = user.kind === "mount" && job.config.hasDefaultCacheDir === true && job.config.cachePoolId === null;
    if (isOptional && error instanceof CacheDirectoryError) {
      const warning = `this mount has no disk cache: ${error.message}`;
      job.log.warn({}, warning);
      beginFallback("disk_cache", warning);
      warnAtStartup(error.cause === undefined ? warning : `${warning}; choose another with --cache-dir`);
      return null;
    }
    if (former === null || former.alive !== null) throw error;
    // Applications are using the mount, so its restart must not fail because of its cache.
    job.log.error({ err: error }, "cannot reopen the disk cache: it stays disabled until a remount");
    beginFallback("disk_cache", "this mount has no disk cache, because it could not reopen it: see the log, and mount again");
    return null;
  }
}

async function openNewPool(
  { config, credentials, settings, policy, log }: PoolJob,
  { kind, mountpoint }: PoolUser,
  former: FormerClient | null,
): Promise<PoolKeys | null> {
  const { cachePoolId: id } = config;
  const { cacheMode: mode, cacheL2MaxBytes: maxBytes, cacheEncryption: wanted } = settings;
  if (mode === "bypass" || maxBytes === 0) {
    if (id !== null)
      throw new PoolError("failed", `cache pool ${id} can't be used: ${mode === "bypass" ? "the mode is bypass" : "cache_l2_max is 0"}`);
    return null;
  }
  const directory = CacheDirectory.open(config.cacheDir);
  const owner: PoolOwner = { tenant: credentials.tenant, cluster: credentials.cluster, mode, kind, mountpoint };
  const nodeLimitBytes = (filesystemBytes: number): number =>
    Math.min(nodeCacheLimitBytes(policy, filesystemBytes), config.cacheDirMaxBytes ?? Number.POSITIVE_INFINITY);
  const limits: SpaceLimits = { maxBytes, nodeLimitBytes };
  const lent = former?.takePool((lentId) => directory.poolPath(credentials.tenant, lentId)) ?? null;
  if (lent !== null) {
    let isAdopted = false;
    try {
      const path = directory.poolPath(credentials.tenant, lent.id);
      // A pool that a cleaner has deleted is replaced by a new one.
      isAdopted = isStill(lent.lockFd, lockPath(path)) && keepsLentPool(lent, path, { wanted, grant: credentials.grant, log });
    } finally {
      if (!isAdopted) closeSync(lent.lockFd);
    }
    if (isAdopted) return new PoolKeys(Pool.borrow(directory, lent.id, lent.lockFd, owner, limits), { poolKey: lent.key }, log);
  }
  try {
    const opened =
      id === null
        ? new PoolKeys(await Pool.create(directory, owner, limits, wanted ?? true), {}, log)
        : await adoptPool(directory, id, { owner, limits, wanted, log });
    const { pool } = opened;
    // The mount is in use already.
    if (former !== null) pool.confirm();
    // Only after confirmation: the scrub would wipe a dead process's pool that is being adopted.
    pool.whenConfirmed(() => void scrubInBackground(directory, log));
    return opened;
  } catch (error) {
    if (id !== null || !(error instanceof Error && "errno" in error)) throw error;
    // A full or failing disk. The cache is only an optimization.
    log.warn({ err: error }, `${config.cacheDir}: cannot create a disk cache here; continuing without one`);
    const warning = `this mount has no disk cache: cannot write to ${config.cacheDir} (${codeOf(error)}); choose another with --cache-dir`;
    warnAtStartup(warning);
    beginFallback("disk_cache", warning);
    return null;
  }
}

async function adoptPool(
  directory: CacheDirectory,
  id: string,
  { owner, limits, wanted, log }: { owner: PoolOwner; limits: SpaceLimits; wanted: boolean | null; log: Logger },
): Promise<PoolKeys> {
  const warning = existsSync(directory.poolPath(owner.tenant, id)) ? formWarning(id, wanted) : null;
  let handed: Promise<HandedKeys> = Promise.resolve({});
  const pool = await Pool.adoptProvisionally(directory, id, owner, limits, (path, socketName) => {
    handed = requestPool(path, socketName);
    return handed;
  });
  if (warning !== null) warnOfPool(log, id, warning);
  // The lock arrives before the response. If the daemon dies in between, the stored key remains.
  return new PoolKeys(pool, await handed.catch(() => ({})), log);
}

/** Destroys the pool that was to be adopted, because its tenant was shredded. Failures are left to the scrub. */
export async function destroyPool({ config, credentials, log }: Pick<PoolJob, "config" | "credentials" | "log">): Promise<void> {
  if (config.cachePoolId === null) return;
  try {
    const { tenant, cluster } = credentials;
    const owner: PoolOwner = { tenant, cluster, mode: "organic", kind: "mount", mountpoint: null };
    const pool = await Pool.adopt(
      CacheDirectory.open(config.cacheDir),
      config.cachePoolId,
      owner,
      { maxBytes: 0, nodeLimitBytes: () => 0 },
      requestPool,
    );
    await closePool(pool, log);
  } catch (error) {
    log.warn({ err: error }, `cannot delete cache pool ${config.cachePoolId} of a shredded tenant`);
  }
}

/** Overwrites and deletes a pool, and logs progress and failures. Never rejects. */
export async function closePool(pool: Pool, log: Logger): Promise<void> {
  try {
    const { isProvisional } = pool;
    await replacementsDone();
    const report = await pool.close({ wipe: true, onProgress: logWipe(log, "wiping the disk cache") });
    if (isProvisional) await untilDaemonResumes(pool.path);
    if (report === null) return;
    const { files, bytes, failed, faults } = report;
    if (failed === 0) log.info({ pool: pool.id, files, bytes }, "the disk cache is wiped");
    else log.error({ pool: pool.id, failed, faults }, `${failed} files of the disk cache could not be wiped: kiseki scrub will try again`);
  } catch (error) {
    log.error({ err: error, pool: pool.id }, "the disk cache could not be wiped: kiseki scrub will try again");
  }
}

/**
 * Waits until the staging daemon has resumed or ended, so that the command after a failed mount finds it. The mount may have replaced the
 * daemon's control socket.
 */
async function untilDaemonResumes(poolPath: string): Promise<void> {
  const socket = join(poolPath, CONTROL_SOCKET);
  const hasResumedOrEnded = (): boolean => existsSync(socket) || !isHeld(poolPath);
  await pollUntil(hasResumedOrEnded, { everyMs: RESUME_POLL_MS, timeoutMs: RESUME_TIMEOUT_MS });
}

/** Asks a staging daemon to hand its pool over through the socket `socketName` in the pool's directory. */
async function requestPool(poolPath: string, socketName: string): Promise<HandedKeys> {
  return handedKeysSchema.parse(await new ControlClient(join(poolPath, CONTROL_SOCKET)).handOver(socketName));
}
