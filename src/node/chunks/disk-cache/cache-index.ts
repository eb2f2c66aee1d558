/**
 * Accounts for the files of the chunk cache, in the node's own process. The node and its chunk servers all read and write these files
 * (chunk-cache.ts), so a chunk is cached once, whichever process serves it, and the size limit needs no division among them.
 */
import type { Logger } from "#common/log.ts";
import { CacheDisk } from "./cache-disk.ts";
import type { CacheLayout } from "./cache-layout.ts";

const SPACE_CHECK_MS = 5_000;

/** One process's access to the index. */
export interface CacheLedger {
  /** Returns false if the object is certainly not cached. */
  mayHave(key: string): boolean;
  /** Frees space for a file. After true, only the caller writes it, and must call `written`. */
  reserve(key: string, bytes: number): Promise<boolean>;
  written(key: string, isComplete: boolean): void;
  used(keys: readonly string[]): void;
  /** Deletes the object's file. */
  drop(key: string): void;
  /** The process has ended, and so have its writes. */
  close(): void;
}

interface Write {
  readonly bytes: number;
  /** Whether the object should still be cached. It is false once the object was dropped. */
  isWanted: boolean;
}

const tenantOf = (key: string): string => key.slice(0, key.indexOf("/"));

export class CacheIndex {
  readonly layout: CacheLayout;
  readonly maxBytes: number;
  readonly #disks: CacheDisk[];
  readonly #writes = new Map<string, Write>();
  readonly #forgotten = new Set<string>();
  readonly #timer: ReturnType<typeof setInterval>;

  /** Each directory gets an equal share of `maxBytes`. `onDrop` is called before an object's file is deleted. */
  constructor(layout: CacheLayout, maxBytes: number, onDrop: (key: string) => void = () => undefined) {
    this.layout = layout;
    this.maxBytes = maxBytes;
    const { directories, guards } = layout;
    this.#disks = guards.map((guard, disk) => new CacheDisk(directories[disk] as string, guard, maxBytes / directories.length, onDrop));
    this.#timer = setInterval(() => {
      for (const disk of this.#disks) void disk.trim();
    }, SPACE_CHECK_MS).unref();
  }

  /** Adopts the files of an earlier process. A disk that hangs joins the cache later, and one that fails never does. */
  async scan(logger: Logger | undefined): Promise<void> {
    const { layout } = this;
    const scans = this.#disks.map((disk, at) =>
      disk.scan(
        (key) => layout.diskOf(key) === at,
        (err) => logger?.error({ directory: layout.directories[at], err }, "a cache disk cannot be read, and stays unused until a restart"),
      ),
    );
    await Promise.all(scans);
  }

  open(): CacheLedger {
    let isClosed = false;
    const reserved = new Set<string>();
    return {
      mayHave: (key) => this.#diskOf(key).has(key),
      reserve: async (key, bytes) => {
        if (!(await this.#reserve(key, bytes))) return false;
        if (isClosed) this.#written(key, false);
        else reserved.add(key);
        return !isClosed;
      },
      written: (key, isComplete) => {
        if (reserved.delete(key)) this.#written(key, isComplete);
      },
      used: (keys) => {
        for (const key of keys) this.#diskOf(key).use(key);
      },
      drop: (key) => {
        const write = this.#writes.get(key);
        if (write !== undefined) write.isWanted = false;
        this.#diskOf(key).drop(key);
      },
      close: () => {
        isClosed = true;
        for (const key of reserved) this.#written(key, false);
        reserved.clear();
      },
    };
  }

  #diskOf(key: string): CacheDisk {
    return this.#disks[this.layout.diskOf(key)] as CacheDisk;
  }

  #isForgotten(key: string): boolean {
    return this.#forgotten.has(tenantOf(key));
  }

  async #reserve(key: string, bytes: number): Promise<boolean> {
    if (this.#writes.has(key) || this.#isForgotten(key)) return false;
    this.#writes.set(key, { bytes, isWanted: true });
    const isReserved = await this.#diskOf(key).reserve(key, bytes);
    if (!isReserved) this.#writes.delete(key);
    return isReserved;
  }

  #written(key: string, isComplete: boolean): void {
    const { bytes, isWanted } = this.#writes.get(key) as Write;
    const disk = this.#diskOf(key);
    this.#writes.delete(key);
    disk.release(bytes);
    if (this.#isForgotten(key)) void disk.forget(tenantOf(key));
    else if (isComplete && isWanted) disk.add(key, bytes, Date.now());
    else disk.discard(key);
  }

  /** Drops all objects of a shredded tenant, and caches no more of them. Never rejects. */
  async forget(tenant: string): Promise<void> {
    this.#forgotten.add(tenant);
    await Promise.all(this.#disks.map((disk) => disk.forget(tenant)));
  }

  close(): void {
    clearInterval(this.#timer);
  }
}
