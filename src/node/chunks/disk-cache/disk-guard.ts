/**
 * Keeps a cache disk that hangs from stopping its process. Every call on such a disk goes through the thread pool, under the deadline of a
 * StallWatch, and can block only the disk's own share of the threads. After a missed deadline no call starts until all have returned.
 */

import { discard } from "#common/discard.ts";
import type { Logger } from "#common/log.ts";
import { CACHE_DISK_THREADS } from "#common/process/lifecycle/own-command.ts";
import { DiskStallError, StallWatch } from "#common/process/system/stall-watch.ts";

export class DiskGuard {
  readonly #watch: StallWatch;
  /** A promise that is pending while the disk hangs. */
  #stall: PromiseWithResolvers<void> | null = null;
  readonly #waiters = new Set<(error: DiskStallError) => void>();

  constructor(directory: string, logger: Logger | undefined) {
    this.#watch = new StallWatch({
      weightMax: CACHE_DISK_THREADS,
      onStall: () => {
        this.#stall = Promise.withResolvers();
        const error = new DiskStallError();
        logger?.warn({ directory }, `${error.message}: its chunks are read from the store`);
        for (const reject of this.#waiters) reject(error);
      },
      onResponsive: () => {
        logger?.info({ directory }, "the cache disk responds again");
        this.#stall?.resolve();
        this.#stall = null;
      },
    });
  }

  get isStalled(): boolean {
    return this.#stall !== null;
  }

  /** `work` makes one call at a time. @throws its errors; DiskStallError, after which it may still be running */
  run<T>(work: () => Promise<T>): Promise<T> {
    return this.isStalled ? Promise.reject(new DiskStallError()) : this.#watch.run(1, work);
  }

  /** Like run, for background work that must happen: it waits for as long as the disk hangs. */
  async runEventually<T>(work: () => Promise<T>): Promise<T> {
    const result = Promise.withResolvers<T>();
    let hasStarted = false;
    const start = async (): Promise<void> => {
      hasStarted = true;
      await work().then(result.resolve, result.reject);
    };
    result.promise.catch(discard);
    while (!hasStarted) {
      await this.#stall?.promise;
      await this.run(start).catch(discard);
    }
    return await result.promise;
  }

  /** Waits for background work, unless the disk hangs. @throws its errors; DiskStallError */
  unlessStalled<T>(work: Promise<T>): Promise<T> {
    return new Promise((resolve, reject) => {
      if (this.isStalled) reject(new DiskStallError());
      else this.#waiters.add(reject);
      void work.then(resolve, reject).then(() => this.#waiters.delete(reject));
    });
  }
}
