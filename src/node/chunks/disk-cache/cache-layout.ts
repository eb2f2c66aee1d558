/**
 * The files of a node's chunk cache: <directory>/<tenant>/<object's name>, with one directory for each disk. The key of an object is
 * <tenant>/<name>.
 */
import { join } from "node:path";
import type { Logger } from "#common/log.ts";
import { DiskGuard } from "./disk-guard.ts";

export class CacheLayout {
  readonly directories: readonly string[];
  /** This process's guard of each directory. */
  readonly guards: readonly DiskGuard[];
  readonly #seeds: readonly number[];

  constructor(directories: readonly string[], logger?: Logger) {
    this.guards = directories.map((directory) => new DiskGuard(directory, logger));
    this.directories = directories;
    this.#seeds = directories.map((directory) => Bun.hash.xxHash32(directory));
  }

  /** The index of the key's directory, by rendezvous hashing: a new disk takes only its own share from the others. */
  diskOf(key: string): number {
    let [best, greatest] = [0, -1];
    for (const [disk, seed] of this.#seeds.entries()) {
      const hash = Bun.hash.xxHash32(key, seed);
      if (hash > greatest) [best, greatest] = [disk, hash];
    }
    return best;
  }

  guardOf(key: string): DiskGuard {
    return this.guards[this.diskOf(key)] as DiskGuard;
  }

  pathOf(key: string): string {
    return join(this.directories[this.diskOf(key)] as string, key);
  }
}

/** Ends a file's name while it is written. No object's name has a dot. */
export const PARTIAL_SUFFIX = ".new";
