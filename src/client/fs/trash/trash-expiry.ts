/**
 * Deletes expired entries. Every mount with a trash runs this, by the retention that each entry got at its deletion.
 *
 * All mounts go through the entries in the same order, and each deletion has one winner. A mount that loses one ends its pass, so a single
 * mount continues. That needs no lock which a dead mount could keep.
 */

import { maxOf } from "#common/arrays.ts";
import type { Inode } from "../inodes/inode.ts";
import type { NamespaceCache } from "../inodes/namespace.ts";
import type { Found } from "../names/entries.ts";
import type { Tree } from "../names/tree.ts";
import { FsError } from "../posix/errno.ts";
import type { Name } from "../posix/vfs.ts";
import { FileType } from "../records/inode-record.ts";
import type { LoadedEntry, LoadedInode } from "../shard/loaded.ts";
import { type Dentry, daysOf, findTrash, groupsOf, isGone, pagesOf, removeIfEmpty } from "./trash-directories.ts";
import { expiryMs } from "./trash-layout.ts";

/** Entries of releases before 0.4.0 do not state their retention. They get the longest one that is known, and at least this. */
const UNSTATED_DAYS_MIN = 30;
/** Entries that one delta deletes. It occupies the node for about 3 ms. */
const DELETED_AT_ONCE = 64;
/** Ends a pass: another mount has deleted or changed an entry first. */
const OVERTAKEN = new Error("another mount is deleting the expired entries");

export class TrashExpiry {
  readonly #namespace: NamespaceCache;
  readonly #tree: Tree;
  readonly #stop: AbortSignal;
  #failure: FsError | null = null;

  constructor(namespace: NamespaceCache, tree: Tree, stop: AbortSignal) {
    this.#namespace = namespace;
    this.#tree = tree;
    this.#stop = stop;
  }

  /**
   * Deletes the expired entries. `knownDays`: the retention of this mount or of the policy. Returns false if it has left the rest to
   * another mount.
   * @throws FsError of the first entry that stays, after trying all others
   */
  async run(knownDays: number, nowMs: number): Promise<boolean> {
    try {
      await this.#deleteExpired(knownDays, nowMs);
    } catch (error) {
      if (error === OVERTAKEN) return false;
      throw error;
    }
    if (this.#failure !== null) throw this.#failure;
    return true;
  }

  async #deleteExpired(knownDays: number, nowMs: number): Promise<void> {
    const namespace = this.#namespace;
    const trash = await findTrash(namespace);
    if (trash === null) return;
    const days = [];
    for (const day of await daysOf(namespace)) days.push({ day, groups: await groupsOf(namespace, day) });
    const unstated = maxOf([UNSTATED_DAYS_MIN, knownDays, ...days.flatMap(({ groups }) => groups.map((group) => group.days))]);
    for (const { day, groups } of days) {
      const isExpired = (retention: number): boolean => expiryMs(day.name, retention) <= nowMs;
      for (const group of groups.filter((one) => isExpired(one.days))) {
        for (const bucket of await this.#deleteFiles(group)) {
          await this.#deleteFiles(bucket);
          await this.#removeIfEmpty(group.number, bucket);
        }
        await this.#removeIfEmpty(day.number, group);
      }
      if (isExpired(unstated)) await this.#deleteFiles(day);
      if (isExpired(1) && groups.every((group) => isExpired(group.days))) await this.#removeIfEmpty(trash.number, day);
    }
  }

  async #removeIfEmpty(parent: number, { name }: Dentry): Promise<void> {
    if (!(await removeIfEmpty(this.#namespace, this.#tree, parent, name))) throw OVERTAKEN;
  }

  /** Returns the subdirectories. */
  async #deleteFiles(directory: Dentry): Promise<Dentry[]> {
    const subdirectories: Dentry[] = [];
    for await (const page of pagesOf(this.#namespace, directory, true, DELETED_AT_ONCE)) {
      this.#stop.throwIfAborted();
      const together = new Map<Name, Found>();
      const alone: Name[] = [];
      for (const entry of page) {
        const { dentry } = entry;
        if (dentry.type === FileType.DIRECTORY) subdirectories.push(dentry);
        else if (this.#isPlain(entry)) together.set(dentry.name, { entry: dentry, inode: this.#inodeOf(entry.inode) });
        else alone.push(dentry.name);
      }
      if (together.size > 0) await this.#attempt(directory, (dir) => this.#tree.unlinkAll(dir, together));
      for (const name of alone) await this.#attempt(directory, (dir) => this.#tree.unlink(dir, name).then(() => true));
    }
    return subdirectories;
  }

  /** Any other entry is deleted alone, because it could fail the delta of the others in every pass. */
  #isPlain(entry: LoadedEntry): entry is LoadedEntry & { inode: LoadedInode } {
    const { inode } = entry;
    if (inode === null || inode.isCorrupt || this.#namespace.shard.staged?.has(inode.number) === true) return false;
    return inode.attributes.nlink === 1 && inode.attributes.flags === 0;
  }

  /** The listing has no leases, so it must not replace an inode that has one. */
  #inodeOf(loaded: LoadedInode): Inode {
    const cached = this.#namespace.peek(loaded.number);
    return cached?.version === loaded.version ? cached : this.#namespace.absorb(loaded);
  }

  /** `remove` returns false after a conflict. */
  async #attempt({ number }: Dentry, remove: (dir: Inode) => Promise<boolean>): Promise<void> {
    try {
      if (await remove(await this.#namespace.getDirectory(number))) return;
    } catch (error) {
      if (!(error instanceof FsError)) throw error;
      if (!isGone(error)) {
        this.#failure ??= error;
        return;
      }
    }
    throw OVERTAKEN;
  }
}
