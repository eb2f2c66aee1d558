/** Finds or creates the directory that takes a new entry of the trash (trash-layout.ts). */

import type { Logger } from "#common/log.ts";
import { ROOT_INO } from "#common/protocol/limits.ts";
import type { Inode } from "../inodes/inode.ts";
import type { NamespaceCache } from "../inodes/namespace.ts";
import type { Tree } from "../names/tree.ts";
import { FsError, isOutOfSpace, isStale } from "../posix/errno.ts";
import type { Name } from "../posix/vfs.ts";
import { createDirectory, daysOf, groupsOf, ROOT_CALLER } from "./trash-directories.ts";
import { bucketName, dayName, expiryMs, groupName, TRASH_PATH, UNBUCKETED_ENTRIES } from "./trash-layout.ts";

export class TrashPlaces {
  readonly #namespace: NamespaceCache;
  readonly #tree: Tree;
  readonly #days: number;
  readonly #log: Logger;
  /** The group that has stood in for that of a day. */
  #substitute: { readonly day: Name; readonly group: Inode } | null = null;

  constructor(namespace: NamespaceCache, tree: Tree, days: number, log: Logger) {
    this.#namespace = namespace;
    this.#tree = tree;
    this.#days = days;
    this.#log = log;
  }

  /** The directory that takes a new entry. `parent`: the inode number of the deleted entry's directory. @throws FsError */
  async holderFor(parent: number): Promise<Inode> {
    const group = await this.#group(dayName(Date.now()));
    const { entries = 0, links = 0 } = group.counters ?? {};
    if (entries - links < UNBUCKETED_ENTRIES) return group;
    return await this.#directory(group, bucketName(parent)).catch((error: unknown) =>
      isOutOfSpace(error) ? group : Promise.reject(error),
    );
  }

  /** Asks the node. If another mount has removed the directory, the next holderFor() creates it again. */
  async exists(holder: Inode): Promise<boolean> {
    try {
      await this.#namespace.fetch(holder.number);
      return true;
    } catch (error) {
      if (!isStale(error)) throw error;
      this.#substitute = null;
      return false;
    }
  }

  async #group(day: Name): Promise<Inode> {
    try {
      let directory = await this.#namespace.getDirectory(ROOT_INO);
      for (const name of [...TRASH_PATH, day, groupName(this.#days)]) directory = await this.#directory(directory, name);
      return directory;
    } catch (error) {
      if (!isOutOfSpace(error)) throw error;
      if (this.#substitute?.day !== day) this.#substitute = { day, group: await this.#longestLasting(error) };
      return this.#substitute.group;
    }
  }

  /**
   * The group that expires last. Without space for a new group, another expiry is better than no entry.
   * @throws `refusal` if there is no group
   */
  async #longestLasting(refusal: FsError): Promise<Inode> {
    let best = { number: 0, expiresMs: Date.now() };
    for (const day of await daysOf(this.#namespace)) {
      for (const { number, days } of await groupsOf(this.#namespace, day)) {
        const expiresMs = expiryMs(day.name, days);
        if (expiresMs > best.expiresMs) best = { number, expiresMs };
      }
    }
    if (best.number === 0) throw refusal;
    const fields = { expiresAt: new Date(best.expiresMs).toISOString(), reason: refusal.message };
    this.#log.warn(fields, "cannot create today's trash directory; deleted files expire with earlier ones");
    return await this.#namespace.getDirectory(best.number);
  }

  async #directory(parent: Inode, name: Name): Promise<Inode> {
    const found = (await this.#namespace.directories.lookup(parent, name)) ?? (await this.#create(parent, name));
    if (!found.isDirectory) throw new FsError("ENOTDIR", "a file is in the place of a directory of .kiseki/trash; remove it");
    return found;
  }

  async #create(parent: Inode, name: Name): Promise<Inode> {
    try {
      return await createDirectory(this.#tree, ROOT_CALLER, parent, name);
    } catch (error) {
      // Another mount was faster.
      const found = error instanceof FsError && error.code === "EEXIST" ? await this.#namespace.directories.lookupNow(parent, name) : null;
      if (found === null) throw error;
      return found.inode;
    }
  }
}
