/** Decides when to sweep: after each change of the datasets, and again when applications have closed the images that were in use. */
import type { ImageFile } from "#client/cache/images/image-file.ts";
import type { Logger } from "#common/log.ts";
import { messageOf } from "#common/message-of.ts";
import type { Dataset } from "../dataset.ts";
import type { ManifestFiles } from "../datasets.ts";
import { type Manifest, ManifestError } from "../manifest/manifest.ts";
import { type SweepOptions, type Swept, sweepFiles, trimPacks } from "./sweep.ts";

/** How long a release waits for images that are open for passthrough. They are otherwise deleted at their last close. */
const IN_USE_WAIT_MS = 10_000;

export interface SweeperOptions extends Omit<SweepOptions, "signal"> {
  readonly manifests: ManifestFiles;
  readonly datasets: ReadonlyMap<string, Dataset>;
  /** Runs work while nothing is being staged or released. */
  readonly serialize: (work: () => Promise<unknown>) => Promise<unknown>;
  /** Drops a corrupt complete manifest. */
  readonly onFault: (error: ManifestError) => void;
  readonly log: Logger;
}

export class Sweeper {
  readonly #options: SweeperOptions;
  /** Aborted while the pool is not this process's alone. */
  #allowed = new AbortController();
  #watching = new AbortController();

  constructor(options: SweeperOptions) {
    this.#options = options;
  }

  /** Ends the current sweep, and refuses others until start(). */
  stop(): void {
    this.#allowed.abort();
    this.#watching.abort();
  }

  start(): void {
    if (this.#allowed.signal.aborted) this.#allowed = new AbortController();
  }

  /** `before` runs first, in the same turn. */
  sweepLater(before?: () => Promise<unknown>): void {
    const { signal } = this.#allowed;
    void this.#options.serialize(async () => {
      if (signal.aborted) return;
      await before?.().catch((error) => this.#options.log.warn({ err: error }, "cannot delete a corrupt manifest"));
      await this.sweep();
    });
  }

  /** Sweeps, waits some time for the images in use, and sweeps again. */
  async sweepAndWait(): Promise<Swept> {
    const first = await this.sweep();
    if (first.inUse.length === 0) return first;
    const signal = AbortSignal.any([this.#allowed.signal, AbortSignal.timeout(IN_USE_WAIT_MS)]);
    await Promise.all(first.inUse.map((image) => image.whenUnused(signal)));
    return { ...first, ...(await this.sweep()), bytes: first.bytes };
  }

  /** Call it from serialized work. Never rejects: what is left goes with a later sweep, or with the pool. @param trimmed see trimPacks */
  async sweep(trimmed: Manifest | null = null): Promise<Swept> {
    const { manifests, datasets, onFault, log } = this.#options;
    const options = { ...this.#options, signal: this.#allowed.signal };
    const unfinished: Manifest[] = [];
    try {
      for (const id of datasets.keys()) {
        options.signal.throwIfAborted();
        const next = await manifests.openNext(id);
        if (next !== null) unfinished.push(next);
      }
      const swept = await sweepFiles(options, [...[...datasets.values()].flatMap(({ manifest }) => manifest ?? []), ...unfinished]);
      this.#watch(swept.inUse);
      if (trimmed !== null) await trimPacks(options, trimmed);
      return swept;
    } catch (error) {
      if (error instanceof ManifestError && error.manifest.isComplete) onFault(error);
      else if (!options.signal.aborted) log.warn({ err: error }, "cannot delete staged data that is no longer used");
      return { bytes: 0, inUse: [], ...(options.signal.aborted ? {} : { failure: messageOf(error) }) };
    } finally {
      for (const next of unfinished) next.close();
    }
  }

  #watch(inUse: readonly ImageFile[]): void {
    this.#watching.abort();
    const watching = new AbortController();
    this.#watching = watching;
    for (const image of inUse) {
      void image.whenUnused(watching.signal).then(() => {
        if (watching.signal.aborted) return;
        watching.abort();
        this.sweepLater();
      });
    }
  }
}
