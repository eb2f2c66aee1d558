/**
 * The paths of --files-from, with the rules of `rsync -a`. A path brings the directories above it. A directory brings its own entries if its
 * path ends in a slash, and everything below it only with --recursive.
 */
import type { Name } from "#client/fs/posix/vfs.ts";
import { childPath, parentPath } from "./scope.ts";

const NO_NAMES: ReadonlySet<Name> = new Set();

export class FileList {
  readonly #isRecursive: boolean;
  /** The listed names, by the path of their directory. */
  readonly #names = new Map<Name, Set<Name>>();
  /** The paths that bring their entries. */
  readonly #whole = new Set<Name>();
  /** The directories that are not listed, but lie above a path that is. */
  readonly #implied = new Set<Name>();

  constructor(isRecursive: boolean) {
    this.#isRecursive = isRecursive;
  }

  /** Adds a listed path. It starts at the source's root, with or without a leading slash, and has no "..". */
  add(listed: Name): void {
    let path = "";
    for (const name of listed.split("/")) {
      if (name === "" || name === ".") continue;
      if (!this.namesIn(path).has(name)) this.#implied.add(childPath(path, name));
      this.#names.set(path, (this.#names.get(path) ?? new Set()).add(name));
      path = childPath(path, name);
    }
    this.#implied.delete(path);
    const hasSlash = /(?:^|\/)\.?$/.test(listed);
    if (hasSlash && !this.#names.has(path)) this.#names.set(path, new Set());
    if (hasSlash || this.#isRecursive) this.#whole.add(path);
  }

  /** Whether a directory is copied only for the sake of the listed paths below it. */
  isOnlyImplied(path: Name): boolean {
    return this.#implied.has(path) && !this.takesAllOf(parentPath(path));
  }

  needsDirectory(path: Name): boolean {
    return this.#names.has(path);
  }

  /** The entries of a directory that must exist. */
  namesIn(directory: Name): ReadonlySet<Name> {
    return this.#names.get(directory) ?? NO_NAMES;
  }

  takesAllOf(directory: Name): boolean {
    for (let at = directory; !this.#whole.has(at); at = parentPath(at)) if (at === "" || !this.#isRecursive) return false;
    return true;
  }

  /** The number of names in the nearest path that brings this directory's entries. --one-file-system stays in the filesystem of that. */
  startDepthOf(directory: Name): number {
    for (let at = directory; at !== ""; at = parentPath(at)) if (this.#whole.has(at)) return at.split("/").length;
    return this.#whole.has("") ? 0 : Number.POSITIVE_INFINITY;
  }

  selects(path: Name): boolean {
    const directory = parentPath(path);
    return this.namesIn(directory).has(path.slice(path.lastIndexOf("/") + 1)) || this.takesAllOf(directory);
  }
}
