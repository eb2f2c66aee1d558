/** Finds the kept pools of the client's snapshot in cache_shared. As the directory's owner, it also adds, verifies and replaces them. */
import { readdir } from "node:fs/promises";
import { join } from "node:path";
import { CacheCapacityExceeded } from "#client/cache/disk/staging-error.ts";
import { withoutPoolIds } from "#client/cache/kept/hide-ids.ts";
import { KEPT_ID_PATTERN, KeptDirectory } from "#client/cache/kept/kept-directory.ts";
import { clearReport, markCorrupt, matchChecksums } from "#client/cache/kept/kept-health.ts";
import { KEPT_FORMAT, type Origin } from "#client/cache/kept/kept-record.ts";
import { noteDirectory } from "#client/cache/kept/own-directories.ts";
import { KeyLabel } from "#client/crypto/epoch-keys.ts";
import { codeOf } from "#common/code-of.ts";
import { messageOf } from "#common/message-of.ts";
import { warnAtStartup } from "#common/process/lifecycle/startup-warnings.ts";
import { isReadOverdue } from "#ffi/librt/timed-read.ts";
import { abortable } from "../canonical/abortable.ts";
import { datasetId } from "../manifest/dataset-id.ts";
import type { DatasetName, Manifest } from "../manifest/manifest.ts";
import type { RunOptions, StageProgress } from "../reports.ts";
import { DatasetLock } from "./dataset-lock.ts";
import { Fill } from "./fill.ts";
import type { KeeperOptions } from "./keeper-options.ts";
import { DeadPoolError, KeptPool } from "./kept-pool.ts";
import { arePacksIntact } from "./verify-kept.ts";

/** Errors that say nothing about a pool's data. */
const PASSING_CODES: readonly unknown[] = ["EMFILE", "ENFILE", "ENOMEM"];

/** An open kept pool. Closing the manifest closes the pool. */
export interface KeptDataset {
  readonly pool: KeptPool;
  readonly manifest: Manifest;
}

/** The owner's side of one request. */
interface Request extends RunOptions {
  readonly directory: KeptDirectory;
  readonly origin: Origin;
  readonly name: DatasetName;
}

export class Keeper {
  readonly #options: KeeperOptions;

  constructor(options: KeeperOptions) {
    this.#options = options;
  }

  /** Opens all pools of the snapshot. It holds those behind symbolic links, which were put there for this job. */
  async openAll(): Promise<KeptDataset[]> {
    const origin = await this.#options.settings.origin();
    const opened: KeptDataset[] = [];
    if (origin === null) return opened;
    for await (const { pool, isLinked } of this.#pools(origin, null)) {
      const dataset = await this.#read(pool);
      if (dataset === null) continue;
      if (isLinked) await pool.take();
      opened.push(dataset);
    }
    return opened;
  }

  /**
   * Finds and holds the pool of a dataset. The directory's owner stages a missing one, or waits for the process that does.
   * Returns null if there is no intact pool, and this user cannot add one.
   * @throws StagingError, CacheDirectoryError, the signal's reason, and node, disk or transport errors
   */
  async obtain(name: DatasetName, options: RunOptions): Promise<KeptDataset | null> {
    const { settings, node } = this.#options;
    const origin = await abortable(settings.origin(), options.signal);
    if (origin === null) return null;
    using directory = await KeptDirectory.create(settings.path);
    if (directory === null) return await this.#find(origin, name, null, (found) => this.#isSound(found, options));
    await noteDirectory(directory);
    const request = { ...options, directory, origin, name };
    const intact = options.verifies ? null : await this.#find(origin, name, directory, async ({ manifest }) => manifest.isIntact);
    for (let found = intact; ; ) {
      if (found !== null) return found;
      await using lock = await DatasetLock.take(directory.build, this.#lockName(request), {
        ...options,
        isConnected: () => node.connected,
      });
      found = await this.#obtainLocked(request, lock);
    }
  }

  /** Returns null if another process has taken over. */
  async #obtainLocked(request: Request, lock: DatasetLock): Promise<KeptDataset | null> {
    const { directory, origin, name } = request;
    const signal = AbortSignal.any([request.signal, lock.lost]);
    const onProgress = (progress: StageProgress): void => {
      lock.progress = progress;
      request.onProgress(progress);
    };
    try {
      const found = await this.#find(origin, name, directory, (dataset) => this.#checkAsOwner(dataset, { ...request, signal }));
      if (found !== null) return found;
      await directory.expire(this.#options.settings.ttlMs);
      const hold = await new Fill(this.#options, { ...request, lock, signal, onProgress }).run();
      if (hold === null) return null;
      const staged = await this.#find(origin, name, directory, async ({ manifest }) => manifest.isIntact).finally(() => hold.close());
      if (staged === null)
        throw new Error(`${name.path}: its kept pool cannot be read right after staging; check the disk of ${directory.path}`);
      return staged;
    } catch (error) {
      if (!request.signal.aborted && !lock.isHeld) return null;
      // Running jobs hold the space of a corrupt pool, which is still better than none.
      const corrupt = error instanceof CacheCapacityExceeded ? await this.#find(origin, name, directory, async () => true) : null;
      if (corrupt === null) throw error;
      return corrupt;
    }
  }

  /** A name that all clients of the snapshot derive, and that reveals no path. */
  #lockName({ origin, name }: Request): string {
    const { keys } = this.#options;
    const key = keys.derive(KeyLabel.record, origin.namespace, keys.newestEpoch);
    const id = datasetId({ namespace: JSON.stringify([KEPT_FORMAT, origin]), inNamespace: name.inNamespace }, key);
    key.fill(0);
    return id;
  }

  /** Holds and returns the first pool of the dataset that `accepts`. `directory` is null unless this user owns it. */
  async #find(
    origin: Origin,
    name: DatasetName,
    directory: KeptDirectory | null,
    accepts: (dataset: KeptDataset) => Promise<boolean>,
  ): Promise<KeptDataset | null> {
    for await (const { pool } of this.#pools(origin, directory)) {
      let dataset: KeptDataset | null = null;
      let isAccepted = false;
      try {
        if (pool.has(name) && (await pool.take())) dataset = await this.#read(pool);
        isAccepted = dataset !== null && (await accepts(dataset));
        if (isAccepted) return dataset;
      } finally {
        if (!isAccepted) dataset?.manifest.close();
        if (!isAccepted) await pool.close();
      }
    }
    return null;
  }

  /** Opens the snapshot's pools one by one. With `directory`, it deletes the unused ones that nobody can open any more. */
  async *#pools(origin: Origin, directory: KeptDirectory | null): AsyncGenerator<{ pool: KeptPool; isLinked: boolean }> {
    const { settings, keys } = this.#options;
    // The directory is missing until the first staging, and other users cannot list it.
    for (const entry of await readdir(settings.path, { withFileTypes: true }).catch(() => [])) {
      if (!KEPT_ID_PATTERN.test(entry.name)) continue;
      const pool = await KeptPool.open(join(settings.path, entry.name), origin, keys).catch(async (error: unknown) => {
        if (error instanceof DeadPoolError && directory !== null) await directory.delete(join(directory.path, entry.name));
        else if (!(error instanceof DeadPoolError) && codeOf(error) !== "ENOENT") this.#warn(error);
        return null;
      });
      if (pool !== null) yield { pool, isLinked: entry.isSymbolicLink() };
    }
  }

  /** Opens a pool's manifest, or closes the pool. */
  async #read(pool: KeptPool): Promise<KeptDataset | null> {
    try {
      const health = await pool.health();
      const manifest = await pool.openManifest();
      // A report makes the owner's jobs stage the dataset, which verifies it. It must not make other users' jobs fetch their own copy.
      manifest.isIntact = health === "intact" || (health === "reported" && !pool.isOwn);
      return { pool, manifest };
    } catch (error) {
      if (!pool.isGone) this.#warn(error);
      if (!isReadOverdue() && !PASSING_CODES.includes(codeOf(error))) {
        if (pool.isOwn) await markCorrupt(pool.path).catch(() => undefined);
        else pool.report();
      }
      await pool.close();
      return null;
    }
  }

  #warn(error: unknown): void {
    // The Prolog shows this warning to the job, which may not be allowed to know the id.
    const message = `a kept pool is not used: ${withoutPoolIds(messageOf(error))}`;
    this.#options.log.warn({}, message);
    warnAtStartup(message);
  }

  /** Like #isSound, and records the result for later jobs. */
  async #checkAsOwner(dataset: KeptDataset, options: RunOptions): Promise<boolean> {
    const { pool, manifest } = dataset;
    manifest.isIntact = await this.#isSound(dataset, options);
    await (manifest.isIntact ? clearReport(pool.path) : markCorrupt(pool.path));
    if (!manifest.isIntact) this.#options.log.warn({ path: manifest.name.path }, "a kept pool is corrupt, and is staged again");
    return manifest.isIntact;
  }

  /** A report proves nothing, so this reads all of a reported pool. @throws the signal's reason */
  async #isSound({ pool, manifest }: KeptDataset, { verifies, signal }: RunOptions): Promise<boolean> {
    const health = await pool.health();
    if (health === "corrupt" || (health === "intact" && !verifies)) return health === "intact";
    const isSound = await matchChecksums(pool.path, pool.parts, signal)
      .then((matches) => matches && arePacksIntact(this.#options, pool, manifest, signal))
      .catch(() => false);
    signal.throwIfAborted();
    if (!isSound && !pool.isOwn) pool.report();
    return isSound;
  }
}
