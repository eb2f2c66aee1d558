/** The part of a tree that one walk works on, and the division of a tree into shards. */
import type { Name } from "#client/fs/posix/vfs.ts";

export interface Shard {
  /** The shard's number, from 1 to `count`. */
  readonly index: number;
  readonly count: number;
}

/** Paths are relative to the root, whose own path is empty. */
export interface Scope {
  visits(directory: Name): boolean;
  /** Whether the walk works on an entry that is not a directory. */
  takes(path: Name): boolean;
}

export function childPath(path: Name, name: Name): Name {
  return path === "" ? name : `${path}/${name}`;
}

/**
 * 32 bits that decide a path's shard. Tasks on different machines and releases must agree, so it uses neither inode numbers nor a hash of
 * the runtime's choice. This is FNV-1a, with the last step of MurmurHash3 to mix the high bits into the low ones.
 */
export function keyOf(path: Name): number {
  let hash = 0x811c9dc5;
  for (let i = 0; i < path.length; i++) hash = Math.imul(hash ^ path.charCodeAt(i), 0x01000193);
  hash = Math.imul(hash ^ (hash >>> 16), 0x85ebca6b);
  hash = Math.imul(hash ^ (hash >>> 13), 0xc2b2ae35);
  return (hash ^ (hash >>> 16)) >>> 0;
}

/** Every shard visits every directory, and takes its share of the other entries. */
export class ShardScope implements Scope {
  readonly #shard: Shard;

  constructor(shard: Shard = { index: 1, count: 1 }) {
    this.#shard = shard;
  }

  get isWhole(): boolean {
    return this.#shard.count === 1;
  }

  visits(): boolean {
    return true;
  }

  takes(path: Name): boolean {
    return this.isWhole || this.ownsKey(keyOf(path));
  }

  /** The path's key if this shard owns that, and otherwise any of its own. A shard also copies other shards' names of its hard links. */
  ownKeyFor(path: Name): number {
    return this.takes(path) ? keyOf(path) : this.#shard.index - 1;
  }

  ownsKey(key: number): boolean {
    return key % this.#shard.count === this.#shard.index - 1;
  }
}

/** Some paths, and the directories that lead to them. */
export class PathScope implements Scope {
  readonly #directories = new Set<Name>();
  readonly #entries = new Set<Name>();

  get isEmpty(): boolean {
    return this.#directories.size === 0;
  }

  addEntry(path: Name): void {
    this.#entries.add(path);
    for (let at = parentPath(path); !this.#directories.has(at); at = parentPath(at)) this.#directories.add(at);
  }

  visits(directory: Name): boolean {
    return this.#directories.has(directory);
  }

  takes(path: Name): boolean {
    return this.#entries.has(path);
  }
}

export function parentPath(path: Name): Name {
  return path.slice(0, Math.max(0, path.lastIndexOf("/")));
}
