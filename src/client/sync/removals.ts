/** The entries that a walk has found to delete, as a tree of their directories. deletion.ts deletes them. */
import type { Name } from "#client/fs/posix/vfs.ts";
import type { ListedName } from "./tree.ts";

export interface Removal extends ListedName {
  /** The copy that waits under a partial name to take the entry's place (target.ts). */
  readonly replacement?: { readonly partial: Name; readonly name: Name };
}

export class Removals {
  readonly entries = new Map<Name, Removal>();
  readonly subdirectories = new Map<Name, Removals>();
  /** The partial names of all replacements. Only the root of the tree has them. */
  readonly waiting = new Set<Name>();

  get isEmpty(): boolean {
    return this.entries.size + this.subdirectories.size === 0;
  }

  add(directory: Name, removal: Removal): void {
    let parent: Removals = this;
    for (const name of directory === "" ? [] : directory.split("/"))
      parent = parent.subdirectories.getOrInsertComputed(name, () => new Removals());
    if (removal.replacement !== undefined) this.waiting.add(removal.replacement.partial);
    if (removal.replacement !== undefined || !parent.entries.has(removal.name)) parent.entries.set(removal.name, removal);
  }
}
