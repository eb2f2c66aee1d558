/** Restores a pool that a cleaner or an administrator has deleted, wholly or in part, while its process runs. */
import { lstat, readdir } from "node:fs/promises";
import { Upkeep } from "#common/async/upkeep.ts";
import type { Logger } from "#common/log.ts";
import { messageOf } from "#common/message-of.ts";
import type { DiskCache } from "../disk/disk-cache.ts";
import { faultKind } from "../disk/disk-faults.ts";
import { CHUNK_DIRECTORIES, type Pool } from "../pool/pool.ts";
import { lockPath } from "../pool/pool-record.ts";
import { RESERVED_FILE } from "../pool/space.ts";
import { CONTENT_DIRECTORIES } from "../pool/wipe.ts";
import type { Lifecycle } from "./lifecycle.ts";

interface RepairedCache {
  readonly pool: Pool;
  readonly disk: DiskCache;
  readonly lifecycle: Lifecycle;
  readonly log: Logger;
}

export class PoolRepair implements Disposable {
  readonly #cache: RepairedCache;
  readonly #upkeep = new Upkeep(() => this.#repair());
  /** Why the deleted pool cannot be restored. null: the pool is intact. */
  failure: string | null = null;
  /** The pool has been without its lock, so its content and its datasets count as lost. */
  #needsWipe = false;

  constructor(cache: RepairedCache) {
    this.#cache = cache;
  }

  /** Checks the pool now. Never rejects. */
  run(): Promise<void> {
    return this.#upkeep.run();
  }

  async #repair(): Promise<void> {
    const { pool, disk, lifecycle, log } = this.#cache;
    if ((this.failure === null && !(await lacksParts(pool))) || !disk.ownsPool || lifecycle.isRevoked) return;
    try {
      const hasRun = pool.restore(() => {
        this.#needsWipe = true;
      });
      if (!hasRun) return;
    } catch (error) {
      if (this.failure === null) log.error({ err: error, pool: pool.id }, "the disk cache is gone, and cannot be created again");
      this.failure = `its pool is gone (${messageOf(error)}); repair cache_dir, or give another with kiseki mount --replace`;
      return;
    }
    const effect = this.#needsWipe ? "it restarts empty, so stage its datasets again" : "its directories are restored";
    log.warn({ pool: pool.id }, `another process has deleted files of the disk cache: ${effect}`);
    if (this.#needsWipe) await lifecycle.wipe();
    this.#needsWipe = false;
    this.failure = null;
    disk.onPoolRestored();
  }

  [Symbol.dispose](): void {
    this.#upkeep[Symbol.dispose]();
  }
}

/** Reads off the request loop. A failing disk is no proof of a deletion. */
async function lacksParts({ path, chunksPath, lockIno, space }: Pool): Promise<boolean> {
  try {
    if ((await lstat(lockPath(path), { bigint: true })).ino !== lockIno) return true;
    const names = await readdir(path);
    if ([RESERVED_FILE, ...CONTENT_DIRECTORIES].some((name) => !names.includes(name))) return true;
    return space.hasLayout && (await readdir(chunksPath)).length < CHUNK_DIRECTORIES;
  } catch (error) {
    return faultKind(error) === "missing";
  }
}
