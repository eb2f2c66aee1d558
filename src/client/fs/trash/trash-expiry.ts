/** Deletes expired entries. Every mount with a trash runs this, by the retention that each entry got at its deletion. */

import { maxOf } from "#common/arrays.ts";
import type { NamespaceCache } from "../inodes/namespace.ts";
import type { Tree } from "../names/tree.ts";
import { FsError } from "../posix/errno.ts";
import { FileType } from "../records/inode-record.ts";
import { type Dentry, daysOf, entriesOf, findTrash, groupsOf, isGone, pruneGroup, removeIfEmpty } from "./trash-directories.ts";
import { expiryMs } from "./trash-layout.ts";

/** Entries of releases before 0.4.0 do not state their retention. They get the longest one that is known, and at least this. */
const UNSTATED_DAYS_MIN = 30;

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

  /** `knownDays`: the retention of this mount or of the policy. @throws FsError of the first entry that stays, after trying all others */
  async run(knownDays: number, nowMs: number): Promise<void> {
    const namespace = this.#namespace;
    const trash = await findTrash(namespace);
    if (trash === null) return;
    const days = [];
    for (const day of await daysOf(namespace)) days.push({ day, groups: await groupsOf(namespace, day) });
    const unstated = maxOf([UNSTATED_DAYS_MIN, knownDays, ...days.flatMap(({ groups }) => groups.map((group) => group.days))]);
    for (const { day, groups } of days) {
      const isExpired = (retention: number): boolean => expiryMs(day.name, retention) <= nowMs;
      for (const group of groups.filter((one) => isExpired(one.days))) {
        for (const bucket of await this.#deleteFiles(group)) await this.#deleteFiles(bucket);
        await pruneGroup(namespace, this.#tree, day.number, group);
      }
      if (isExpired(unstated)) await this.#deleteFiles(day);
      if (isExpired(1) && groups.every((group) => isExpired(group.days)))
        await removeIfEmpty(namespace, this.#tree, trash.number, day.name);
    }
    if (this.#failure !== null) throw this.#failure;
  }

  /** Returns the subdirectories. */
  async #deleteFiles(directory: Dentry): Promise<Dentry[]> {
    const subdirectories: Dentry[] = [];
    for await (const { dentry } of entriesOf(this.#namespace, directory, false)) {
      this.#stop.throwIfAborted();
      try {
        if (dentry.type === FileType.DIRECTORY) subdirectories.push(dentry);
        else await this.#tree.unlink(await this.#namespace.getDirectory(directory.number), dentry.name);
      } catch (error) {
        if (!(error instanceof FsError)) throw error;
        if (!isGone(error)) this.#failure ??= error;
      }
    }
    return subdirectories;
  }
}
