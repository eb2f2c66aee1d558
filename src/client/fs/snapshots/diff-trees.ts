/**
 * Lists the differences between a snapshot and a later state of its namespace: `kiseki snapshot diff`.
 *
 *   compared-tree.ts   reads one side
 *   changed-fields.ts  compares two inodes
 *   same-content.ts    compares two files by their extents
 *
 * The walk follows the later tree, and lists each directory together with its former self, wherever that was. So a renamed directory is one
 * change. A directory without a former self is listed with the one that it has replaced, so a restored copy equals its original. Only
 * entries without a partner stay in memory. At the end, a file that has lost one name and gained another is a rename.
 */
import type { Name } from "../posix/vfs.ts";
import { FileType } from "../records/inode-record.ts";
import type { ShardClient } from "../shard/shard-client.ts";
import { type ChangedField, changedFields } from "./changed-fields.ts";
import { ComparedTree, type Identity, type TreeEntry } from "./compared-tree.ts";

/** Listings and comparisons that wait for the node at once. */
const TASKS_MAX = 16;

export interface PathChange {
  readonly change: "added" | "changed" | "deleted" | "renamed";
  /** The entry's path, relative to the compared path, which is "". A deleted entry has its former path. */
  readonly path: Name;
  /** The former path of a renamed entry. */
  readonly from?: Name;
  /** The file type: the S_IFMT part of the mode. */
  readonly type: number;
  /** The fields that differ in a changed or renamed entry. */
  readonly fields: readonly ChangedField[];
}

/** A path. The former path of a renamed directory is filled in when the walk reaches it. */
interface Place {
  parent: Place | null;
  name: Name;
}

/** An entry whose name the other tree lacks, or has given to another inode. */
interface Unpaired extends Identity {
  readonly place: Place;
}

interface AddedFile extends Unpaired {
  /** The different file that had this name. */
  readonly replaced: { readonly file: Unpaired; readonly fields: ChangedField[] } | null;
}

function pathOf({ parent, name }: Place): Name {
  let path = name;
  for (let above = parent; above?.parent != null; above = above.parent) path = `${above.name}/${path}`;
  return path;
}

function isSameInode(a: Identity, b: Identity): boolean {
  return a.number === b.number && a.fileId === b.fileId;
}

function unpaired({ number, fileId, type }: Identity, place: Place): Unpaired {
  return { number, fileId, type, place };
}

function byPath(a: { path: Name }, b: { path: Name }): number {
  return Number(a.path > b.path) - Number(a.path < b.path);
}

/**
 * `before` is a snapshot. `path` starts at the namespace's root.
 * @returns the changes in the order of their paths; null if neither side has the path
 * @throws FsError
 */
export async function diffTrees(before: ShardClient, after: ShardClient, path: readonly Name[]): Promise<PathChange[] | null> {
  const [former, later] = await Promise.all([ComparedTree.open(before, path), ComparedTree.open(after, path)]);
  return former.top === null && later.top === null ? null : await new TreeDiff(former, later).run();
}

class TreeDiff {
  readonly #before: ComparedTree;
  readonly #after: ComparedTree;
  readonly #changes: (Omit<PathChange, "path" | "from"> & { place: Place; from?: Place })[] = [];
  readonly #addedFiles: AddedFile[] = [];
  readonly #removedFiles = new Set<Unpaired>();
  /** Former directories that have lost their name, and may have another. */
  readonly #removedDirectories: Unpaired[] = [];
  /** The former places of renamed directories, by inode number. */
  readonly #renamedFrom = new Map<number, Place>();
  readonly #tasks = new Set<Promise<void>>();
  #failure: { error: unknown } | null = null;

  constructor(before: ComparedTree, after: ComparedTree) {
    this.#before = before;
    this.#after = after;
  }

  async run(): Promise<PathChange[]> {
    const top = { parent: null, name: "" };
    await this.#compare(this.#before.top, top, this.#after.top, top);
    await this.#finishTasks();
    // All renamed directories are known now. The others were deleted, and listing them can find more of both.
    while (this.#removedDirectories.length > 0) {
      for (const directory of this.#removedDirectories.splice(0)) await this.#settleDirectory(directory);
      await this.#finishTasks();
    }
    await this.#settleFiles();
    await this.#finishTasks();
    const changes = this.#changes.map(({ place, from, ...change }) => ({
      ...change,
      path: pathOf(place),
      ...(from && { from: pathOf(from) }),
    }));
    // At one path, a deletion precedes whatever took its place.
    return changes.sort((a, b) => byPath(a, b) || Number(b.change === "deleted") - Number(a.change === "deleted"));
  }

  /** Runs a task concurrently if a slot is free, and otherwise as a part of the caller. */
  async #start(task: () => Promise<void>): Promise<void> {
    if (this.#failure !== null) throw this.#failure.error;
    if (this.#tasks.size >= TASKS_MAX) return await task();
    const running: Promise<void> = task()
      .catch((error: unknown) => {
        this.#failure ??= { error };
      })
      .finally(() => this.#tasks.delete(running));
    this.#tasks.add(running);
  }

  async #finishTasks(): Promise<void> {
    while (this.#tasks.size > 0) await Promise.all(this.#tasks);
    if (this.#failure !== null) throw this.#failure.error;
  }

  /** One directory has the same order on both sides, so an entry waits for its partner only if it has none. */
  async #walk(before: Identity | null, from: Place, after: Identity | null, to: Place): Promise<void> {
    const [former, later] = [this.#before.entries(before), this.#after.entries(after)];
    const [formerWaiting, laterWaiting] = [new Map<Name, TreeEntry>(), new Map<Name, TreeEntry>()];
    const compare = (name: Name, a: TreeEntry | null, b: TreeEntry | null): Promise<void> => {
      formerWaiting.delete(name);
      laterWaiting.delete(name);
      return this.#compare(a, { parent: from, name }, b, { parent: to, name });
    };
    let [{ value: a }, { value: b }] = await Promise.all([former.next(), later.next()]);
    for (;;) {
      if (a !== undefined && (b === undefined || a.cookie <= b.cookie)) {
        const partner = laterWaiting.get(a.name) ?? null;
        if (partner === null && b !== undefined) formerWaiting.set(a.name, a);
        else await compare(a.name, a, partner);
        a = (await former.next()).value;
      } else if (b !== undefined) {
        const partner = formerWaiting.get(b.name) ?? null;
        if (partner === null && a !== undefined) laterWaiting.set(b.name, b);
        else await compare(b.name, partner, b);
        b = (await later.next()).value;
      } else break;
    }
    for (const [name, entry] of formerWaiting) await compare(name, entry, null);
    for (const [name, entry] of laterWaiting) await compare(name, null, entry);
  }

  /** Compares the entries that have one name. */
  async #compare(before: TreeEntry | null, from: Place, after: TreeEntry | null, to: Place): Promise<void> {
    if (before !== null && before.type === after?.type) {
      const compare = before.type === FileType.DIRECTORY ? this.#compareDirectories : this.#compareFiles;
      return await this.#start(() => compare.call(this, before, from, after, to));
    }
    if (before?.type === FileType.DIRECTORY) this.#removedDirectories.push(unpaired(before, from));
    else if (before !== null) this.#removedFiles.add(unpaired(before, from));
    if (after?.type === FileType.DIRECTORY) await this.#start(() => this.#addDirectory(after, to));
    else if (after !== null) this.#addedFiles.push({ ...unpaired(after, to), replaced: null });
  }

  /** Corrupt attributes count as changed content. */
  async #fields(before: Omit<TreeEntry, "name" | "cookie">, after: Omit<TreeEntry, "name" | "cookie">): Promise<ChangedField[]> {
    if (before.attributes === null || after.attributes === null) return ["content"];
    return await changedFields(
      { shard: this.#before.shard, number: before.number, attributes: before.attributes },
      { shard: this.#after.shard, number: after.number, attributes: after.attributes },
    );
  }

  async #compareFiles(before: TreeEntry, from: Place, after: TreeEntry, to: Place): Promise<void> {
    const fields = await this.#fields(before, after);
    if (isSameInode(before, after)) {
      if (fields.length > 0) this.#changes.push({ change: "changed", place: to, type: after.type, fields });
    } else if (fields.length > 0) {
      const file = unpaired(before, from);
      this.#removedFiles.add(file);
      this.#addedFiles.push({ ...unpaired(after, to), replaced: { file, fields } });
    }
  }

  async #compareDirectories(before: TreeEntry, from: Place, after: TreeEntry, to: Place): Promise<void> {
    if (to.parent !== null && !isSameInode(before, after)) {
      const elsewhere = await Promise.all([this.#after.findDirectory(before), this.#before.findDirectory(after)]);
      if (elsewhere.some((attributes) => attributes !== null)) {
        this.#removedDirectories.push(unpaired(before, from));
        return await this.#addDirectory(after, to);
      }
    }
    const fields = await this.#fields(before, after);
    if (fields.length > 0) this.#changes.push({ change: "changed", place: to, type: after.type, fields });
    await this.#walk(before, from, after, to);
  }

  /** A directory has gained a name. */
  async #addDirectory(directory: TreeEntry, to: Place): Promise<void> {
    const { number, type } = directory;
    const attributes = await this.#before.findDirectory(directory);
    if (attributes === null) {
      this.#changes.push({ change: "added", place: to, type, fields: [] });
      return await this.#walk(null, to, directory, to);
    }
    const from = { ...to };
    this.#renamedFrom.set(number, from);
    this.#changes.push({ change: "renamed", place: to, from, type, fields: await this.#fields({ ...directory, attributes }, directory) });
    await this.#walk(directory, from, directory, to);
  }

  async #settleDirectory(directory: Unpaired): Promise<void> {
    const { number, type, place } = directory;
    const from = this.#renamedFrom.get(number);
    if (from !== undefined) {
      Object.assign(from, place);
      return;
    }
    this.#changes.push({ change: "deleted", place, type, fields: [] });
    await this.#start(() => this.#walk(directory, place, null, place));
  }

  async #settleFiles(): Promise<void> {
    const removed = Map.groupBy(this.#removedFiles, ({ number }) => number);
    const added: AddedFile[] = [];
    for (const file of this.#addedFiles) {
      const former = removed.get(file.number)?.pop();
      if (former === undefined || !isSameInode(former, file)) added.push(file);
      else {
        this.#removedFiles.delete(former);
        await this.#start(() => this.#renameFile(former, file));
      }
    }
    for (const { place, type, replaced } of added) {
      if (replaced !== null && this.#removedFiles.delete(replaced.file))
        this.#changes.push({ change: "changed", place, type, fields: replaced.fields });
      else this.#changes.push({ change: "added", place, type, fields: [] });
    }
    for (const { place, type } of this.#removedFiles) this.#changes.push({ change: "deleted", place, type, fields: [] });
  }

  /** Fetches the attributes again, because keeping those of every unpaired file would take most of the memory. */
  async #renameFile(before: Unpaired, after: Unpaired): Promise<void> {
    const [former, later] = await Promise.all([this.#before.attributesOf(before), this.#after.attributesOf(after)]);
    const fields = await this.#fields({ ...before, attributes: former }, { ...after, attributes: later });
    this.#changes.push({ change: "renamed", place: after.place, from: before.place, type: after.type, fields });
  }
}
