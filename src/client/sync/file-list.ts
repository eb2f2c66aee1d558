/**
 * The paths of --files-from, with the rules of `rsync -a`. A path brings the directories above it. A directory brings its own entries if its
 * path ends in a slash, and everything below it only with --recursive.
 */
import type { Name } from "#client/fs/posix/vfs.ts";
import { childPath, parentPath } from "./scope.ts";

const NO_NAMES: ReadonlySet<Name> = new Set();

export class FileList {
  readonly #isRecursive: boolean;
  /** By the path of their directory. */
  readonly #names = new Map<Name, Set<Name>>();
  /** The paths that bring their entries. */
  readonly #whole = new Set<Name>();

  constructor(isRecursive: boolean) {
    this.#isRecursive = isRecursive;
  }

  /** It starts at the source's root, with or without a leading slash, and has no "..". */
  add(listed: Name): void {
    let path = "";
    for (const name of listed.split("/")) {
      if (name === "" || name === ".") continue;
      this.#names.set(path, (this.#names.get(path) ?? new Set()).add(name));
      path = childPath(path, name);
    }
    const hasSlash = /(?:^|\/)\.?$/.test(listed);
    if (hasSlash && !this.#names.has(path)) this.#names.set(path, new Set());
    if (hasSlash || this.#isRecursive) this.#whole.add(path);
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

  selects(path: Name): boolean {
    const directory = parentPath(path);
    return this.namesIn(directory).has(path.slice(path.lastIndexOf("/") + 1)) || this.takesAllOf(directory);
  }
}
