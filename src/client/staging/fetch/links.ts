/** Resolves the symbolic links of a dataset as the kernel will, so that their targets can be staged with it. Paths have one character per byte. */

import { FileType, type InodeAttributes } from "#client/fs/records/inode-record.ts";
import { pushAll } from "#common/arrays.ts";
import { pathBytes } from "#common/protocol/codec/path-text.ts";
import { ROOT_INO } from "#common/protocol/limits.ts";
import type { InodeBundle } from "#common/protocol/messages.ts";
import type { Canonical, FoundEntry } from "../canonical/canonical.ts";
import type { UnstagedLink } from "../reports.ts";

/** Linux follows at most 40 links in one path (path_resolution(7)). */
const LINKS_MAX = 40;
/** Cached directories and entries, about 1 KiB each. A full cache starts again. */
const CACHED_MAX = 4_096;

export interface Reached {
  readonly inode: InodeBundle;
  readonly attributes: InodeAttributes;
}

/** One lookup on the way to a target. */
export interface Step {
  readonly directory: InodeBundle;
  readonly entry: FoundEntry;
}

export type Resolution = { readonly steps: readonly Step[] } & ({ readonly target: Reached } | { readonly reason: UnstagedLink["reason"] });

/** Where this machine shows a namespace. The paths are text (path-text.ts). */
export interface MountedTree {
  readonly mountpoint: string;
  /** The mount option. It and `namespacePath` begin where a mount without it would. */
  readonly subdir: string;
  readonly namespacePath: string;
}

export class LinkResolver {
  readonly #canonical: Canonical;
  readonly #mounted: MountedTree | null;
  readonly #directories = new Map<number, Promise<Reached | null>>();
  /** Caches only directories and links, which many targets share. */
  readonly #entries = new Map<string, Promise<FoundEntry | null>>();

  /** `mounted`: where this machine shows the namespace, or null if it is not mounted. */
  constructor(canonical: Canonical, mounted: MountedTree | null) {
    this.#canonical = canonical;
    this.#mounted = mounted;
  }

  /** Resolves a link in the directory `parent`, including any links in its target. */
  async resolve(parent: number, target: string): Promise<Resolution> {
    for (const cache of [this.#directories, this.#entries]) if (cache.size > CACHED_MAX) cache.clear();
    const steps: Step[] = [];
    let at = await this.#directory(parent);
    const names: string[] = [];
    for (let links = 1, link: string | null = target; at !== null;) {
      if (link !== null) {
        const inside = this.#namesInside(link);
        if (inside === null) return { steps, reason: "outside" };
        pushAll(names, inside.reverse());
        if (link.startsWith("/")) at = await this.#directory(ROOT_INO);
        link = null;
        continue;
      }
      const name = names.pop();
      if (name === undefined) return { steps, target: at };
      if (typeOf(at) !== FileType.DIRECTORY) break;
      if (name === "..") {
        if (at.inode.ino === ROOT_INO) return { steps, reason: "outside" };
        at = await this.#directory(at.attributes.parent);
        continue;
      }
      const entry: FoundEntry | null = await this.#lookup(at, name);
      if (entry === null) break;
      steps.push({ directory: at.inode, entry });
      if (typeOf(entry) !== FileType.SYMLINK) at = entry;
      else if (++links > LINKS_MAX) return { steps, reason: "loop" };
      else link = entry.attributes.target;
    }
    return { steps, reason: "dangling" };
  }

  /** The components of a target, relative to the namespace's root if it is absolute; null if it is absolute and outside the namespace. */
  #namesInside(target: string): string[] | null {
    const names = namesOf(target);
    if (!target.startsWith("/")) return names;
    if (this.#mounted === null) return null;
    const { mountpoint, subdir, namespacePath } = this.#mounted;
    const inMount = namesBelow(mountpoint, names);
    return inMount && namesBelow(namespacePath, [...namesOfText(subdir), ...inMount]);
  }

  #directory(ino: number): Promise<Reached | null> {
    const known = this.#directories.get(ino) ?? this.#fetchDirectory(ino);
    this.#directories.set(ino, known);
    return known;
  }

  async #fetchDirectory(ino: number): Promise<Reached | null> {
    const inode = await this.#canonical.inode(ino);
    if (inode?.attr == null) return null;
    return {
      inode,
      attributes: ino === ROOT_INO ? this.#canonical.rootAttributes(inode.attr) : this.#canonical.attributes(ino, inode.attr),
    };
  }

  async #lookup({ inode, attributes }: Reached, name: string): Promise<FoundEntry | null> {
    const key = `${inode.ino}/${name}`;
    const asked = this.#entries.get(key) ?? this.#canonical.lookup({ number: inode.ino, fileId: attributes.fileId }, name);
    this.#entries.set(key, asked);
    const entry = await asked;
    if (entry === null || typeOf(entry) === FileType.REGULAR) this.#entries.delete(key);
    return entry;
  }
}

export function typeOf({ attributes }: Pick<Reached, "attributes">): number {
  return attributes.mode & FileType.MASK;
}

/** The rest of `names` below `directory`, or null if `names` do not begin with that directory's. */
function namesBelow(directory: string, names: readonly string[]): string[] | null {
  const start = namesOfText(directory);
  return start.every((name, i) => names[i] === name) ? names.slice(start.length) : null;
}

function namesOfText(path: string): string[] {
  return namesOf(pathBytes(path).toString("latin1"));
}

function namesOf(path: string): string[] {
  return path.split("/").filter((name) => name !== "" && name !== ".");
}
