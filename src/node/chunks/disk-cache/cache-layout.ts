/**
 * The files of a node's chunk cache: <directory>/<tenant>/<object's name>, with one directory for each disk. The key of an object is
 * <tenant>/<name>.
 */
import { join } from "node:path";

export class CacheLayout {
  readonly directories: readonly string[];
  readonly #seeds: readonly number[];

  constructor(directories: readonly string[]) {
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

  pathOf(key: string): string {
    return join(this.directories[this.diskOf(key)] as string, key);
  }
}

/** The file's name while it is written. No object's name has a dot. */
export function partialPath(path: string): string {
  return `${path}.new`;
}
