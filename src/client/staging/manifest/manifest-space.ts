/** Reserves pool space for a manifest before it grows. */
import { statSync } from "node:fs";
import type { Space } from "#client/cache/pool/space.ts";
import { MIB } from "#common/protocol/limits.ts";
import { INLINE_SUFFIX } from "./inline-file.ts";

/** The most that one page of a listing can add to the database and its journal. */
const HEADROOM_BYTES = 4 * MIB;
const STAT_BLOCK_BYTES = 512;

/** The disk usage of a manifest, its journal and its inline file. */
function manifestBytes(path: string): number {
  let bytes = 0;
  for (const file of [path, `${path}-wal`, path + INLINE_SUFFIX])
    bytes += (statSync(file, { throwIfNoEntry: false })?.blocks ?? 0) * STAT_BLOCK_BYTES;
  return bytes;
}

export class ManifestSpace {
  readonly #path: string;
  readonly #space: Space;
  /** The bytes charged to the pool for this manifest. */
  #bytes: number;
  #growing: Promise<void> | null = null;

  /** @param path a manifest whose current size is already charged to the pool */
  constructor(path: string, space: Space) {
    this.#path = path;
    this.#space = space;
    this.#bytes = manifestBytes(path);
  }

  /** The space that must still be reserved before the manifest can have this size. */
  missingFor(bytes: number): number {
    return Math.max(0, bytes + 2 * HEADROOM_BYTES - this.#bytes);
  }

  /** Resolves when a page may be written. @param reserve reserves bytes of the pool, or throws */
  async ensure(reserve: (bytes: number) => Promise<void>): Promise<void> {
    while (this.#growing !== null || manifestBytes(this.#path) + HEADROOM_BYTES > this.#bytes) {
      this.#growing ??= this.#grow(reserve).finally(() => {
        this.#growing = null;
      });
      await this.#growing;
    }
  }

  async #grow(reserve: (bytes: number) => Promise<void>): Promise<void> {
    const bytes = this.missingFor(manifestBytes(this.#path));
    await reserve(bytes);
    this.#space.settle(bytes);
    this.#bytes += bytes;
  }

  /** Releases the unused part of the reservation. */
  settle(): void {
    const bytes = manifestBytes(this.#path);
    if (bytes < this.#bytes) this.#space.release(this.#bytes - bytes);
    this.#bytes = Math.min(this.#bytes, bytes);
  }
}
