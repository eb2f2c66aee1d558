/**
 * Restores the newest deleted entry of each path in a tree, for one user. It never replaces anything. Each entry leaves the trash only once it
 * is in its place, so an interrupted restore can be repeated.
 */

import { loadXattrs } from "../inodes/attributes.ts";
import type { Inode } from "../inodes/inode.ts";
import { changeInode } from "../inodes/inode-change.ts";
import type { NamespaceCache } from "../inodes/namespace.ts";
import type { Tree } from "../names/tree.ts";
import { isAtOrBelow, splitPath, type UserView } from "../names/user-view.ts";
import { Permission } from "../posix/acl.ts";
import { type ErrnoName, FsError } from "../posix/errno.ts";
import { type Name, RenameFlag } from "../posix/vfs.ts";
import { FileType } from "../records/inode-record.ts";
import { hashOfPlaceholder } from "../shard/corruption.ts";
import { despiteYields } from "./trash-directories.ts";
import type { TrashEntry } from "./trash-index.ts";
import { formatTrashName } from "./trash-layout.ts";
import type { OnProgress, TrashSelection } from "./trash-selection.ts";

/** The mode of a directory whose attributes are unknown, or are another user's. */
const PRIVATE_DIRECTORY_MODE = FileType.DIRECTORY | 0o700;

export interface RestoreReport {
  files: number;
  directories: number;
  /** Paths that were not restored. A directory stands for everything below it. EPERM: it was another user's. */
  readonly failures: { readonly path: Name; readonly code: ErrnoName }[];
}

export class TrashRestore {
  readonly #view: UserView;
  readonly #namespace: NamespaceCache;
  readonly #tree: Tree;
  readonly #selection: TrashSelection;
  readonly #from: Name;
  readonly #to: Name;
  readonly #report: RestoreReport = { files: 0, directories: 0, failures: [] };
  /** The inode numbers of the destination's directories, by path. null: a failure was reported. */
  readonly #directories = new Map<Name, number | null>();
  /** Directories that the user may add to. One that is restored here counts whatever its mode is. */
  readonly #writable = new Set<number>();
  /** Inodes that have changed without the kernel's knowledge. */
  readonly #changed = new Set<number>();
  /** The entries that have left the trash. */
  readonly #gone = new Set<TrashEntry>();
  readonly #usedDirectories = new Map<TrashEntry, Name>();

  /** `selection` lies at or below `from`, and goes to the same places below `to`. */
  constructor(view: UserView, tree: Tree, selection: TrashSelection, from: Name, to: Name) {
    this.#view = view;
    this.#namespace = view.namespace;
    this.#tree = tree;
    this.#selection = selection;
    this.#from = from;
    this.#to = to;
  }

  async run(onProgress: OnProgress): Promise<RestoreReport> {
    try {
      await this.#restoreAll(onProgress);
      await this.#removeDirectoryEntries();
      await this.#namespace.shard.sync();
    } finally {
      await this.invalidateKernel();
    }
    return this.#report;
  }

  async #restoreAll(onProgress: OnProgress): Promise<void> {
    const { found } = this.#selection;
    let last: Name | null = null;
    for (const [done, { path, entry }] of found.entries()) {
      await onProgress(done, found.length);
      const destination = this.#to + path.slice(this.#from.length);
      const isNewest = path !== last;
      last = path;
      if (entry.kind === "dir") {
        if (isNewest ? (await this.#directory(destination)) !== null : this.#directories.get(destination) != null)
          this.#usedDirectories.set(entry, path);
      } else if (isNewest) {
        const [above, name] = splitPath(destination);
        const parent = await this.#directory(above);
        if (parent !== null) await this.#attempt(destination, () => this.#restore(entry, parent, name));
      }
    }
  }

  async #restore(entry: TrashEntry, parent: number, name: Name): Promise<void> {
    requireFreeName(name);
    const directory = await this.#forAdding(parent);
    const { holder, stored } = await this.#find(entry);
    if (entry.kind === "link") {
      const file = await this.#namespace.getStored(entry.number);
      if (!file.isRegular || file.uid !== stored.uid) throw new FsError("EPERM");
      await this.#tree.link(file, directory, name);
      this.#changed.add(file.number);
      await this.#discard(entry.holder, entry.storedName);
    } else await this.#tree.rename(holder, entry.storedName, directory, name, RenameFlag.NOREPLACE);
    this.#report.files++;
    await this.#left(entry);
  }

  /** Finds or restores a directory of the destination. null: that has failed. */
  async #directory(path: Name): Promise<number | null> {
    const known = this.#directories.get(path);
    if (known !== undefined) return known;
    const { top } = this.#view;
    const parent = path === "" ? top.number : await this.#directory(splitPath(path)[0]);
    const find = async (above: number): Promise<number> => (path === "" ? this.#reuse(top, path) : await this.#findOrCreate(above, path));
    const number = parent === null ? null : await this.#attempt(path, () => find(parent));
    this.#directories.set(path, number);
    return number;
  }

  async #findOrCreate(parent: number, path: Name): Promise<number> {
    const [, name] = splitPath(path);
    const above = await this.#namespace.getDirectory(parent);
    if (!this.#writable.has(parent)) await this.#view.require(above, Permission.SEARCH);
    const existing = await this.#namespace.directories.lookup(above, name);
    if (existing !== null) return this.#reuse(existing, path);
    const source = this.#sourceOf(path);
    const entry = this.#selection.directories.get(source);
    requireFreeName(name);
    const directory = await this.#forAdding(parent);
    const isOwn = entry !== undefined && this.#view.actsFor(entry.uid);
    // A private directory in its place would keep its owner from restoring it.
    if (entry !== undefined && !isOwn && source === path) throw new FsError("EPERM");
    if (isOwn) this.#requireOnlyOwner(path, entry.uid);
    const { number } = isOwn
      ? await this.#restoreDirectory(entry, directory, name)
      : await this.#tree.make({ ...this.#view.caller, request: 0 }, directory, name, PRIVATE_DIRECTORY_MODE);
    if (isOwn) this.#usedDirectories.set(entry, source);
    this.#writable.add(number);
    this.#report.directories++;
    return number;
  }

  /** The record stays until its last entry has left, unless the quota has no inode for both it and the directory. */
  async #restoreDirectory(entry: TrashEntry, parent: Inode, name: Name): Promise<Inode> {
    const { holder, stored } = await this.#find(entry);
    const details = { copyOf: { attributes: stored.stored, xattrs: (await loadXattrs(this.#namespace, stored)).found } };
    const caller = { ...this.#view.caller, request: 0 };
    try {
      return await this.#tree.make(caller, parent, name, PRIVATE_DIRECTORY_MODE, details);
    } catch (error) {
      if (!(error instanceof FsError && error.code === "EDQUOT")) throw error;
    }
    const record = { dir: holder, name: entry.storedName };
    const directory = await this.#tree.make(caller, parent, name, PRIVATE_DIRECTORY_MODE, details, record);
    await this.#left(entry);
    for (const child of this.#selection.index.childrenOf(entry.number)) {
      // An entry that cannot be renamed stays in the trash, below "inode-N".
      if (!this.#gone.has(child)) await ignoringFailure(() => this.#reparent(child, directory.number));
    }
    return directory;
  }

  /** Makes an entry name another directory. It moves into its group, because its bucket may not exist. */
  async #reparent(entry: TrashEntry, parent: number): Promise<void> {
    const namespace = this.#namespace;
    const [from, to] = [await namespace.getDirectory(entry.holder), await namespace.getDirectory(entry.group)];
    const stored = await namespace.directories.lookup(from, entry.storedName);
    if (stored === null) return;
    const { ctimeSec, ctimeNsec } = stored.stored;
    const move = async (name: Name, kind: TrashEntry["kind"]): Promise<Name> => {
      const newName = formatTrashName({ ...entry, parent, kind });
      await despiteYields(() => this.#tree.rename(from, name, to, newName, RenameFlag.NOREPLACE));
      return newName;
    };
    Object.assign(entry, { storedName: await move(entry.storedName, entry.kind), holder: to.number, parent });
    if (entry.nameLink !== null) entry.nameLink = await move(entry.nameLink, "name");
    // The ctime is the time of the deletion.
    await stored.locked(() => changeInode(namespace, stored, () => ({ attributes: { ...stored.stored, ctimeSec, ctimeNsec } })));
  }

  /** The former path of a directory of the destination. */
  #sourceOf(path: Name): Name {
    return isAtOrBelow(path, this.#to) ? this.#from + path.slice(this.#to.length) : path;
  }

  /** @throws FsError EEXIST, EPERM */
  #reuse(existing: Inode, path: Name): number {
    if (!existing.isDirectory) throw new FsError("EEXIST");
    this.#requireOnlyOwner(path, existing.uid);
    return existing.number;
  }

  /** @throws FsError EPERM if the path has been another user's, whose private files `uid` would get */
  #requireOnlyOwner(path: Name, uid: number): void {
    const owners = this.#selection.owners.get(this.#sourceOf(path)) ?? [];
    if (this.#isOtherUser(uid) && [...owners].some((owner) => owner !== uid)) throw new FsError("EPERM");
  }

  /** An ordinary user on whose behalf root restores. */
  #isOtherUser(uid: number): boolean {
    return uid !== 0 && uid !== this.#view.caller.uid && this.#view.actsFor(uid);
  }

  /** @throws FsError EACCES */
  async #forAdding(number: number): Promise<Inode> {
    const directory = await this.#namespace.getDirectory(number);
    if (!this.#writable.has(number)) await this.#view.require(directory, Permission.WRITE | Permission.SEARCH);
    this.#writable.add(number);
    this.#changed.add(number);
    return directory;
  }

  /** @throws FsError ENOENT, EPERM: the entry has changed since the trash was read */
  async #find(entry: TrashEntry): Promise<{ holder: Inode; stored: Inode }> {
    const holder = await this.#namespace.getDirectory(entry.holder);
    const stored = await this.#namespace.directories.lookup(holder, entry.storedName);
    if (stored === null) throw new FsError("ENOENT");
    if (!this.#view.actsFor(stored.uid)) throw new FsError("EPERM");
    return { holder, stored };
  }

  /** Deepest first, because the entries of a directory need its record for their paths. */
  async #removeDirectoryEntries(): Promise<void> {
    for (const [entry] of [...this.#usedDirectories].sort(([, a], [, b]) => b.length - a.length)) {
      if (this.#gone.has(entry) || !this.#selection.index.childrenOf(entry.number).every((child) => this.#gone.has(child))) continue;
      await this.#discard(entry.holder, entry.storedName);
      await this.#left(entry);
    }
  }

  async #left(entry: TrashEntry): Promise<void> {
    this.#gone.add(entry);
    if (entry.nameLink !== null) await this.#discard(entry.holder, entry.nameLink);
  }

  /** Removes a record that has no content. If that fails, it expires. */
  async #discard(holder: number, name: Name): Promise<void> {
    await ignoringFailure(async () => await this.#tree.unlink(await this.#namespace.getDirectory(holder), name));
  }

  /** Runs one step of the restore. Returns null after it has reported a failure. */
  async #attempt<T>(path: Name, step: () => Promise<T>): Promise<T | null> {
    try {
      return await despiteYields(step);
    } catch (error) {
      if (!(error instanceof FsError)) throw error;
      this.#report.failures.push({ path, code: error.code });
      return null;
    }
  }

  /** Makes the changes so far visible to applications. */
  async invalidateKernel(): Promise<void> {
    const { kernel } = this.#namespace;
    const inos = [...this.#changed].map((number) => this.#namespace.mountIno(number));
    this.#changed.clear();
    if (kernel !== null) await Promise.all(inos.flatMap((ino) => [kernel.endNames(ino), kernel.invalidateInode(ino)]));
  }
}

async function ignoringFailure(step: () => Promise<unknown>): Promise<void> {
  try {
    await step();
  } catch (error) {
    if (!(error instanceof FsError)) throw error;
  }
}

/** The empty name is the view's top directory. A placeholder's name is reserved for corrupt entries. @throws FsError EEXIST */
function requireFreeName(name: Name): void {
  if (name === "" || hashOfPlaceholder(name) !== null) throw new FsError("EEXIST");
}
