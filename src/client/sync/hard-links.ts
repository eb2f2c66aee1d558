/** Remembers the files that have several names, until a walk has met them all. */

import type { Name } from "#client/fs/posix/vfs.ts";
import { Serial } from "#common/async/serial.ts";
import { PathScope } from "./scope.ts";
import type { Stat } from "./tree.ts";

/** The names of one source file. They take turns. */
export interface LinkGroup {
  /** The first name that is in place, as a path and an inode in the destination. A dry run has no inode. */
  first: { readonly path: Name; readonly id: string | null } | null;
  /** The walk has given one of the names another inode. */
  isChanged: boolean;
}

/** An inode number can be reused during the walk. */
export function identityOf({ id, size, mtime }: Stat): string {
  return `${id} ${size} ${mtime.sec} ${mtime.nsec}`;
}

export class HardLinks {
  /** All names of the changed files that have several in the tree. */
  readonly changed = new PathScope();
  readonly #groups = new Map<string, LinkGroup & { readonly turns: Serial; readonly paths: Name[]; left: number }>();
  /** The source file for which each file of the destination is kept, by the latter's id. */
  readonly #claims = new Map<string, { readonly source: string; left: number }>();

  /** Runs the work on one name of `source`, after that on its earlier names. */
  async inTurn(path: Name, source: Stat, work: (group: LinkGroup) => Promise<void>): Promise<void> {
    const identity = identityOf(source);
    const group = this.#groups.getOrInsert(identity, { first: null, isChanged: false, paths: [], turns: new Serial(), left: source.nlink });
    await group.turns.run(() => work(group));
    group.paths.push(path);
    if (group.isChanged && group.left < source.nlink) for (const name of group.paths.splice(0)) this.changed.addEntry(name);
    if (--group.left === 0) this.#groups.delete(identity);
  }

  /**
   * Claims `existing` as the copy of `source`. False: another name of `existing` is the copy of another source file, so this name needs its
   * own inode.
   */
  claim(existing: Stat, source: Stat): boolean {
    if (existing.nlink <= 1 && !this.#claims.has(existing.id)) return true;
    const claim = this.#claims.get(existing.id) ?? { source: source.id, left: existing.nlink };
    if (--claim.left === 0) this.#claims.delete(existing.id);
    else this.#claims.set(existing.id, claim);
    return claim.source === source.id;
  }
}
