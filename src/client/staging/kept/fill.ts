/** Stages one dataset into a new pool of cache_shared, or into one that an interrupted run has left, and publishes it. */

import { SQLiteError } from "bun:sqlite";
import { existsSync } from "node:fs";
import { rm, stat, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { destroyBlockKey, protectionOf } from "#client/cache/disk/block-key.ts";
import { DiskCache } from "#client/cache/disk/disk-cache.ts";
import { NOTHING_YIELDED } from "#client/cache/disk/space-sharing.ts";
import { StagingError } from "#client/cache/disk/staging-error.ts";
import { deleteAbandoned, evict, evictOnDiskOf } from "#client/cache/kept/kept-deletion.ts";
import type { KeptDirectory } from "#client/cache/kept/kept-directory.ts";
import { partsOf } from "#client/cache/kept/kept-health.ts";
import { isPool } from "#client/cache/kept/kept-proof.ts";
import { currentBoot, isFrom, KEPT_FORMAT, type Origin, RECORD_FILE } from "#client/cache/kept/kept-record.ts";
import { recordFirstTtl } from "#client/cache/kept/kept-ttl.ts";
import { createLocks, PoolHold } from "#client/cache/kept/kept-users.ts";
import { LAYOUT_BYTES, Pool, type PoolOwner } from "#client/cache/pool/pool.ts";
import { POOL_KEY_FILE } from "#client/cache/pool/pool-key.ts";
import type { SpaceLimits } from "#client/cache/pool/space.ts";
import { wrapPoolKey } from "#client/cache/pool/stored-key.ts";
import { pollUntil } from "#common/async/poll.ts";
import { DiskStallError } from "#common/process/system/stall-watch.ts";
import { Canonical } from "../canonical/canonical.ts";
import { PoolFiles } from "../data/pool-files.ts";
import { verifyData } from "../data/verify.ts";
import { ManifestFiles } from "../datasets.ts";
import { claimPathIn } from "../fetch/claimed-space.ts";
import type { FetchDisk } from "../fetch/fetch.ts";
import { StageRun } from "../fetch/stage-run.ts";
import type { Place } from "../manifest/chunk-places.ts";
import { datasetId } from "../manifest/dataset-id.ts";
import { type DatasetName, Manifest, ManifestError, type Totals } from "../manifest/manifest.ts";
import { ManifestSpace } from "../manifest/manifest-space.ts";
import type { StageProgress } from "../reports.ts";
import type { DatasetLock } from "./dataset-lock.ts";
import type { KeeperOptions } from "./keeper-options.ts";
import { unlockKept } from "./kept-pool.ts";
import type { SourcePools } from "./source-pools.ts";
import { arePacksIntact, readAllRecords } from "./verify-kept.ts";

/** A process that has lost its lock and still runs leaves its pool within this time. */
const LEAVE_WAIT = { everyMs: 100, timeoutMs: 3_000 };

export interface FillJob {
  readonly directory: KeptDirectory;
  readonly origin: Origin;
  readonly name: DatasetName;
  readonly lock: DatasetLock;
  readonly sources: SourcePools;
  readonly signal: AbortSignal;
  readonly onProgress: (progress: StageProgress) => void;
}

export class Fill {
  readonly #options: KeeperOptions;
  readonly #job: FillJob;
  readonly #owner: PoolOwner;
  readonly #limits: SpaceLimits;

  constructor(options: KeeperOptions, job: FillJob) {
    const { tenant, cluster } = job.origin;
    this.#options = options;
    this.#job = job;
    this.#owner = { tenant, cluster, mode: "pinned", kind: "mount", mountpoint: null };
    const { maxBytes, directoryMaxBytes } = options.settings;
    this.#limits = { maxBytes, nodeLimitBytes: (bytes) => directoryMaxBytes(bytes) - job.directory.finishedBytes };
  }

  /**
   * Resolves to a hold on the published pool, or to null if another process has taken over.
   * @throws StagingError, the signal's reason, and node, disk or transport errors
   */
  async run(): Promise<PoolHold | null> {
    const resumed = await this.#resumed();
    try {
      if (resumed !== null) return await this.#finish(resumed, true);
    } catch (error) {
      if (!(error instanceof ManifestError || error instanceof SQLiteError)) throw error;
      this.#options.log.info({ err: error }, "an interrupted staging has left a corrupt pool, so it starts again");
    }
    return await this.#finish(await this.#created(), false);
  }

  async #finish(pool: Pool, isResumed: boolean): Promise<PoolHold | null> {
    const { directory, origin, lock, signal } = this.#job;
    let isHopeless = false;
    let hold: PoolHold | null = null;
    try {
      await recordFirstTtl(pool.path, this.#options.settings.ttl);
      const totals = await this.#stage(pool, isResumed);
      const content = { ...totals, parts: await partsOf(pool.path, signal) };
      // Another staging could otherwise evict the pool as soon as it is published.
      hold = await PoolHold.open(pool.path);
      await hold.take();
      if (await directory.publish(pool, { ...origin, format: KEPT_FORMAT, boot: await currentBoot(), content }, () => lock.isHeld))
        return hold;
      await hold.close();
      return null;
    } catch (error) {
      await hold?.close();
      // A stager that has taken the lock over deletes the pool. Its own pool then serves this job too.
      if (!isPool(pool.path) && !signal.aborted) return null;
      // Unlike a timeout or an outage, these would fail the next attempt too.
      isHopeless = error instanceof StagingError || error instanceof ManifestError || error instanceof SQLiteError;
      throw error;
    } finally {
      if (isHopeless) await deleteAbandoned(directory, pool.path, lock).catch(() => undefined);
      await pool.close({ wipe: false });
    }
  }

  /** Adopts the unfinished pool of this dataset. One that cannot be resumed is deleted, even if a suspended process still has it. */
  async #resumed(): Promise<Pool | null> {
    const { directory, origin, name, lock, signal } = this.#job;
    for (const { id, path } of directory.build.pools()) {
      const { state, record } = (await directory.describe(path)) ?? {};
      if (state !== "unfinished" || record == null || !isFrom(record, origin)) continue;
      const key = await unlockKept(path, this.#options.keys).catch(() => null);
      if (key === null) continue;
      const manifest = join(path, "staging", datasetId(name, key));
      if (existsSync(`${manifest}.next`) || existsSync(`${manifest}.manifest`)) {
        const adopt = (): Promise<Pool | null> => Pool.adopt(directory.build, id, this.#owner, this.#limits).catch(() => null);
        const pool = await pollUntil(adopt, { ...LEAVE_WAIT, stop: signal });
        if (pool !== null) {
          pool.useKey(key);
          await rm(claimPathIn(path), { force: true });
          await createLocks(path);
          return pool;
        }
        if (!signal.aborted) await deleteAbandoned(directory, path, lock);
      }
      key.fill(0);
    }
    signal.throwIfAborted();
    return null;
  }

  async #created(): Promise<Pool> {
    const { directory, origin } = this.#job;
    const { keys } = this.#options;
    const pool = await Pool.create(directory.build, this.#owner, this.#limits, true);
    try {
      const stored = wrapPoolKey(keys, pool.id, { epoch: keys.newestEpoch, namespaces: [origin.namespace] }, pool.key as Uint8Array);
      await writeFile(join(pool.path, POOL_KEY_FILE), JSON.stringify(stored), { mode: 0o600 });
      await writeFile(join(pool.path, RECORD_FILE), JSON.stringify({ ...origin, format: KEPT_FORMAT, boot: await currentBoot() }));
      await createLocks(pool.path);
      return pool;
    } catch (error) {
      await pool.close({ wipe: true });
      throw error;
    }
  }

  /** Leaves the pool with a complete manifest that has no journal. */
  async #stage(pool: Pool, isResumed: boolean): Promise<Totals> {
    const { name, signal } = this.#job;
    const manifests = new ManifestFiles(pool);
    const id = datasetId(name, pool.key);
    await manifests.recover(id);
    const wasFinished = manifests.has(id);
    if (!wasFinished) {
      await this.#fetch(pool, (await manifests.openNext(id)) ?? new Manifest(manifests.nextPathOf(id), pool.key, "next", name));
      manifests.putNext(id);
    }
    await manifests.destroyNext(id);
    using opened = new DisposableStack();
    const manifest = opened.adopt(new Manifest(manifests.pathOf(id), pool.key, "reader"), (open) => open.close());
    // The disk may have lost unsynced writes since the interruption, and the pool's checksums would then vouch for the loss.
    if (isResumed) await readAllRecords(manifest, signal);
    const protection = opened.adopt(protectionOf(pool), destroyBlockKey);
    if (wasFinished && !(await arePacksIntact(this.#options, { protection, filesPath: pool.filesPath }, manifest, signal)))
      throw new ManifestError(manifest, `${pool.filesPath}: a block fails its checksum`);
    return manifest.totals;
  }

  /** Completes and closes the manifest. */
  async #fetch(pool: Pool, manifest: Manifest): Promise<void> {
    const { node, keys, arena, get, getTimeoutMs, mount, log } = this.#options;
    const { origin, name, sources, signal, onProgress } = this.#job;
    const own = new DiskCache({ pool, mode: "pinned", arena, askPool: async () => NOTHING_YIELDED, log });
    const freeSpace = (bytes: number): Promise<boolean> => this.#freeSpace(pool, bytes);
    const manifestSpace = new ManifestSpace(manifest.file, pool.space);
    const { id, filesPath } = pool;
    manifest.kept = { id, filesPath, key: pool.key as Uint8Array, protection: own.protection, isHeld: true, hold() {}, report() {} };
    own.readStagedFrom(sources);
    // The blocks that the mount has read come from its own pool.
    const local = mount?.disk ?? own;
    const disk: FetchDisk = {
      protection: own.protection,
      protect: (runs) => own.protect(runs),
      arrivals: local.arrivals,
      has: (...block) => own.has(...block) || local.has(...block),
      read: async (...block) => (await own.read(...block)) || (await local.read(...block)),
      discard: (ref) => local.discard(ref),
      closeStaged: (path) => local.closeStaged(path),
    };
    const canonical = new Canonical(node, keys.namespace(origin.namespace), signal, name.namespace);
    const discard = (place: Place): void => void manifest.places.delete(place);
    const common = { manifest, canonical, files: new PoolFiles(filesPath), arena, signal };
    const verifyReused = async (): Promise<void> => {
      await verifyData({ ...common, disk: own, onFault: (kind, detail) => own.onFault(kind, detail), onCorrupt: discard });
      mount?.serveChunksOf(manifest);
    };
    try {
      const inputs = { get, getTimeoutMs, sources, previous: null, complete: [], mounted: null };
      const space = { space: pool.space, manifestSpace, freeSpace, claimPath: claimPathIn(pool.path) };
      const run = (): Promise<void> => new StageRun({ ...common, ...inputs, ...space, disk, discard, verifyReused, onProgress }).run();
      await run().catch((error: unknown) => {
        if (!(error instanceof DiskStallError)) throw error;
        // A read of another pool hangs, and may still write into its cells. So the run is resumed, without those pools.
        sources[Symbol.dispose]();
        return run();
      });
      manifest.complete(new Date().toISOString());
      manifest.checkpoint();
    } finally {
      manifest.close();
      manifestSpace.settle();
      await own.close();
    }
  }

  /** Takes the space of unpinned data in the mount's cache_dir, and then that of unused kept pools. */
  async #freeSpace(pool: Pool, bytes: number): Promise<boolean> {
    const { directory, sources } = this.#job;
    const { mount, log } = this.#options;
    const { space } = pool;
    if (space.usedBytes + bytes > space.maxBytes) return false;
    const isOnSameDisk = mount !== null && (await stat(mount.poolPath).catch(() => null))?.dev === directory.build.handle.stat().dev;
    if (isOnSameDisk && (await space.filesystemShortage(bytes)) > 0) await mount.disk.freeSpace(bytes);
    for (;;) {
      const { missingBytes } = await space.shortage(bytes + (space.hasLayout ? 0 : LAYOUT_BYTES));
      if (missingBytes <= 0) return true;
      let deleted = await evict(directory, missingBytes, sources.spared);
      if (deleted.length === 0)
        deleted = await evictOnDiskOf(directory.path, await space.filesystemShortage(bytes), directory.path, sources.spared);
      if (deleted.length === 0) return false;
      log.info({ pools: deleted.length }, "deleted unused kept pools for their space");
    }
  }
}
