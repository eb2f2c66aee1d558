/** The kept datasets that a mount serves. It only reads them, and its wipes only close them. */
import { setTimeout as sleep } from "node:timers/promises";
import { holdInBackground } from "#client/cache/kept/kept-users.ts";
import { withTimeout } from "#common/async/timeout.ts";
import { DiskStallError } from "#common/process/system/stall-watch.ts";
import { isReadOverdue } from "#ffi/librt/timed-read.ts";
import type { DatasetName, Manifest, ManifestError } from "../manifest/manifest.ts";
import type { RunOptions, StagedDataset, StageProgress } from "../reports.ts";
import type { ServedDatasets } from "../serve/served-datasets.ts";
import type { StagingOptions } from "../staging-options.ts";
import { Keeper, type KeptDataset } from "./keeper.ts";
import type { KeptSettings } from "./keeper-options.ts";

/** How long a mount's start waits for the pools, and its end for the note of their last use. A hung disk must block neither. */
const DISK_WAIT_MS = 3_000;
/** How often a mount looks whether a hung disk responds again. */
const HUNG_POLL_MS = 500;

export class KeptDatasets {
  readonly #options: StagingOptions;
  readonly #served: ServedDatasets;
  readonly #keeper: Keeper;
  /** By the dataset's path. */
  readonly #datasets = new Map<string, KeptDataset>();
  readonly #running = new Map<string, StageProgress | null>();
  /** The paths that this mount has released, or has staged into its own pool. */
  readonly #shunned = new Set<string>();
  /** The ids of the pools that the mount uses. It holds them again after a live upgrade, a crash, a long outage or a hung disk. */
  readonly #inUse = new Set<string>();
  /** Resolves to false if the pools that the mount's previous process has used are unknown. All of the snapshot are then held. */
  readonly #inherited: Promise<boolean>;
  readonly #settings: KeptSettings;
  /** The holds on those pools while they are not open. */
  #interimHolds: Disposable | null = null;
  /** Aborted by closeAll(). */
  #closing = new AbortController();
  /** Whether the directory may have pools that the mount should serve, and has not opened. */
  #isDue = true;

  constructor(options: StagingOptions, settings: KeptSettings, served: ServedDatasets) {
    const { pool, disk } = options;
    this.#options = options;
    this.#served = served;
    served.onKeptFailed = (error) => this.#onFailed(error);
    const mount = { poolPath: pool.path, disk, serveChunksOf: (manifest: Manifest) => served.serveChunksOf(manifest) };
    this.#keeper = new Keeper({ ...options, settings, mount });
    this.#settings = settings;
    this.#inherited = settings.formerHolds().then((ids) => {
      for (const id of ids ?? []) this.#inUse.add(id);
      if (ids !== null) settings.noteHolds([...this.#inUse]);
      this.#holdInterim(this.#inUse);
      return ids !== null;
    });
  }

  #holdInterim(ids: Iterable<string>): void {
    using _before = this.#interimHolds;
    this.#interimHolds = holdInBackground(this.#settings.path, ids);
  }

  #noteUse(id: string, isUsed: boolean): void {
    if (this.#inUse.has(id) === isUsed) return;
    if (isUsed) this.#inUse.add(id);
    else this.#inUse.delete(id);
    this.#settings.noteHolds([...this.#inUse]);
  }

  /** Serves the pools of the snapshot, unless it does already. Call it at the start and after each reconnect. Never rejects. */
  async serveAll(): Promise<void> {
    const isKnown = await this.#inherited;
    if (!this.#isDue || !this.#options.node.connected) return;
    this.#isDue = false;
    const { signal } = this.#closing;
    const serving = this.#keeper
      .openAll((id) => !isKnown || this.#inUse.has(id))
      .then(
        (found) => {
          for (const dataset of found.toSorted((a, b) => Number(b.manifest.isIntact) - Number(a.manifest.isIntact))) {
            const path = dataset.manifest.name.inNamespace;
            if (signal.aborted || this.#datasets.has(path) || this.#shunned.has(path)) dataset.manifest.close();
            else this.#add(dataset);
          }
          if (!signal.aborted) this.#holdInterim([]);
        },
        (err: unknown) => {
          this.#options.log.info({ err }, "the kept pools are not used until a node has accepted the credentials");
          this.#isDue ||= !signal.aborted;
        },
      );
    await withTimeout(serving, DISK_WAIT_MS);
  }

  #add(dataset: KeptDataset): void {
    const { pool, manifest } = dataset;
    this.#remove(manifest.name.inNamespace);
    this.#datasets.set(manifest.name.inNamespace, dataset);
    if (pool.isHeld) this.#noteUse(pool.id, true);
    pool.onHeld = () => {
      if (manifest.closed.aborted) return;
      this.#noteUse(pool.id, true);
      if (pool.isGone) this.#remove(manifest.name.inNamespace);
      else this.#served.calls.staged(manifest.name.namespace).onDatasetsChange();
    };
    this.#served.add(manifest);
  }

  /** With `isPause`, the pool is held again when it is next opened. */
  #remove(path: string, isPause = false): void {
    const dataset = this.#datasets.get(path);
    this.#datasets.delete(path);
    if (dataset === undefined) return;
    if (!isPause) this.#noteUse(dataset.pool.id, false);
    this.#served.remove(dataset.manifest);
  }

  /** Resolves to false if the dataset must go into the mount's own pool. @throws as Keeper.obtain */
  async stage(name: DatasetName, options: RunOptions): Promise<boolean> {
    const path = name.inNamespace;
    this.#running.set(path, null);
    const found = await this.#obtain(name, options).finally(() => this.#running.delete(path));
    if (found === null) return false;
    const before = this.#datasets.get(path);
    // Serving it again would empty the kernel's cache.
    const isServed = before?.pool.id === found.pool.id && before.pool.isHeld && before.manifest.isIntact;
    if (isServed || options.signal.aborted) found.manifest.close();
    options.signal.throwIfAborted();
    if (!isServed) this.#add(found);
    this.#shunned.delete(path);
    this.#options.disk.onPoolRestored();
    const { files, bytes } = found.manifest.totals;
    options.onProgress({ files, bytes, filesDone: files, bytesDone: bytes, walked: true });
    return true;
  }

  async #obtain(name: DatasetName, options: RunOptions): Promise<KeptDataset | null> {
    const path = name.inNamespace;
    const onProgress = (progress: StageProgress): void => {
      this.#running.set(path, progress);
      options.onProgress(progress);
    };
    const found = await this.#keeper.obtain(name, { ...options, onProgress });
    const served = this.#datasets.get(path);
    if (found?.manifest.isIntact !== false || served?.pool.isHeld !== true) return found;
    // A corrupt pool has the space for its replacement, and this mount may be its only user.
    found.manifest.close();
    this.#remove(path);
    await Promise.all([found.pool.close(), served.pool.close()]);
    return await this.#keeper.obtain(name, { ...options, onProgress });
  }

  isStaging(path: string): boolean {
    return this.#running.has(path);
  }

  /** Stops serving a dataset until it is staged again. */
  release(path: string): void {
    this.#shunned.add(path);
    this.#remove(path);
  }

  #onFailed({ manifest, message }: ManifestError): void {
    const { disk } = this.#options;
    const dataset = this.#datasets.get(manifest.name.inNamespace);
    if (dataset?.manifest !== manifest) return;
    this.#datasets.delete(manifest.name.inNamespace);
    if (isReadOverdue()) {
      disk.onFault("timeout", new DiskStallError().message);
      void this.#serveWhenResponsive();
    } else if (!dataset.pool.isGone) {
      disk.onFault("crc", message);
      dataset.pool.report();
    }
  }

  async #serveWhenResponsive(): Promise<void> {
    const { signal } = this.#closing;
    while (isReadOverdue() && !signal.aborted) await sleep(HUNG_POLL_MS, undefined, { ref: false });
    if (signal.aborted) return;
    this.#isDue = true;
    await this.serveAll();
  }

  get isEmpty(): boolean {
    return this.#datasets.size === 0;
  }

  /** The datasets that are being staged, and those in use. */
  list(): StagedDataset[] {
    const held = [...this.#datasets].filter(([path, { pool }]) => pool.isHeld && !this.#running.has(path));
    return [
      ...held.map(([path, { pool, manifest }]): StagedDataset => {
        const { totals, stagedAt, isIntact } = manifest;
        return { path, state: isIntact ? "complete" : "incomplete", ...totals, stagedAt, keptPool: pool.id };
      }),
      ...[...this.#running].map(([path, progress]): StagedDataset => {
        return { path, state: "staging", files: progress?.files ?? 0, bytes: progress?.bytes ?? 0, stagedAt: null };
      }),
    ];
  }

  /** Stops serving all datasets. With `isPause`, the next serveAll() opens them again. */
  async closeAll(isPause: boolean): Promise<void> {
    this.#closing.abort();
    this.#closing = new AbortController();
    this.#isDue = isPause;
    this.#holdInterim(isPause ? this.#inUse : []);
    const datasets = [...this.#datasets];
    for (const [path] of datasets) this.#remove(path, isPause);
    await withTimeout(Promise.all(datasets.map(([, { pool }]) => pool.close())), DISK_WAIT_MS);
  }
}
