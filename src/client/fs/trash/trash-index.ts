/**
 * Reads the trash, and finds the path that each entry had. An entry names its directory by inode number. That directory still exists, and
 * its present path counts, or it has an entry in the trash too. "inode-N" stands for a directory of which neither is true.
 *
 * A search for one path reads only the buckets of the directories on that path and below it.
 */
import { INO_MAX, ROOT_INO } from "#common/protocol/limits.ts";
import type { Inode } from "../inodes/inode.ts";
import type { NamespaceCache } from "../inodes/namespace.ts";
import { isStale } from "../posix/errno.ts";
import type { Name } from "../posix/vfs.ts";
import { FileType } from "../records/inode-record.ts";
import { asGroup, type Dentry, daysOf, entriesOf, subdirectoriesOf } from "./trash-directories.ts";
import { bucketName, expiryMs, formatTrashName, NAME_MAX_BYTES, parseTrashName, type TrashName } from "./trash-layout.ts";

/** A search walks this many entries of existing directories below its path. For a larger tree, reading every bucket is cheaper. */
const LIVE_ENTRIES_MAX = 16_384;
const UNKNOWN_DIRECTORY_PATTERN = /^\/inode-\d+(\/|$)/;

/** An entry of the trash. Its place changes if a restore gives its directory another inode number. */
export interface TrashEntry extends Omit<TrashName, "parent"> {
  parent: number;
  /** The inode number of the day, group or bucket that stores the entry, and its name there. */
  holder: number;
  storedName: Name;
  /** The symbolic link that has the entry's whole name, or null. */
  nameLink: Name | null;
  /** The inode number of the entry's group, or else of its day. */
  readonly group: number;
  /** The S_IFMT value of the deleted inode. */
  readonly type: number;
  readonly uid: number;
  readonly bytes: number;
  /** The size of the content, without holes. */
  readonly storedBytes: number;
  readonly deletedMs: number;
  /** The time at which the entry expires, or null if a release before 0.4.0 has deleted it. */
  readonly expiresMs: number | null;
}

type Place = Pick<TrashEntry, "group" | "expiresMs">;

/** Called between steps with the number of entries read so far. */
export type OnRead = (entries: number) => Promise<void>;

export class TrashIndex {
  readonly #namespace: NamespaceCache;
  readonly #onRead: OnRead;
  #readCount = 0;
  /** The entries read so far, by their directories' inode numbers. */
  readonly #children = new Map<number, TrashEntry[]>();
  /** The buckets that are not read yet, by their names. */
  readonly #unreadBuckets = new Map<Name, { readonly bucket: Dentry; readonly place: Place }[]>();
  /** The directories that the searches have reached; null: all. */
  #searched: Set<number> | null = new Set();
  /** The entries of deleted directories, by their former inode numbers. */
  readonly #deletedDirectories = new Map<number, TrashEntry>();
  readonly #paths = new Map<number, Name>([[ROOT_INO, ""]]);
  /** The names of existing directories, among them the subdirectories of those in #listed. */
  readonly #names = new Map<number, Name>();
  readonly #listed = new Map<number, Dentry[]>();

  private constructor(namespace: NamespaceCache, onRead: OnRead) {
    this.#namespace = namespace;
    this.#onRead = onRead;
  }

  /** Reads the days and their groups, but no bucket. */
  static async open(namespace: NamespaceCache, onRead: OnRead): Promise<TrashIndex> {
    const index = new TrashIndex(namespace, onRead);
    for (const day of await daysOf(namespace)) {
      for (const group of (await index.#read(day, { group: day.number, expiresMs: null })).flatMap((one) => asGroup(one) ?? [])) {
        const place = { group: group.number, expiresMs: expiryMs(day.name, group.days) || null };
        for (const bucket of await index.#read(group, place)) index.#unreadBuckets.getOrInsert(bucket.name, []).push({ bucket, place });
      }
    }
    return index;
  }

  /** The entries of the directories that the searches have reached. */
  get entries(): TrashEntry[] {
    return [...(this.#searched ?? this.#children.keys())].flatMap((parent) => this.childrenOf(parent));
  }

  /** A directory's deleted entries, which are complete if a search has reached the directory. */
  childrenOf(directory: number): readonly TrashEntry[] {
    return this.#children.get(directory) ?? [];
  }

  /** The record of an entry's directory, if that is in the trash too. */
  deletedParentOf({ parent }: TrashEntry): TrashEntry | undefined {
    return this.#deletedDirectories.get(parent);
  }

  /** Reads the entries at a path from the namespace's root, and those of the directories above it. `isDeep`: also those below it. */
  async search(path: Name, isDeep: boolean): Promise<void> {
    if ((isDeep && path === "") || UNKNOWN_DIRECTORY_PATTERN.test(path)) return await this.#readAll();
    let level = new Set([ROOT_INO]);
    for (const name of path.split("/").slice(1)) {
      const next = new Set<number>();
      for (const number of level) {
        for (const entry of await this.#reach(number)) if (entry.kind === "dir" && entry.name === name) next.add(entry.number);
        const directory = await this.#directory(number);
        const live = directory === null ? null : await this.#namespace.directories.lookup(directory, name);
        if (live?.isDirectory !== true) continue;
        next.add(live.number);
        this.#names.set(live.number, name);
      }
      level = next;
    }
    if (isDeep) await this.#searchBelow(level);
    else for (const number of level) await this.#reach(number);
  }

  async #searchBelow(directories: Set<number>): Promise<void> {
    let liveEntries = 0;
    for (const number of directories) {
      for (const entry of await this.#reach(number)) if (entry.kind === "dir") directories.add(entry.number);
      const directory = this.#deletedDirectories.has(number) ? null : await this.#directory(number);
      if (directory?.counters == null || directory.counters.links === 0) continue;
      liveEntries += directory.counters.entries;
      if (liveEntries > LIVE_ENTRIES_MAX) return await this.#readAll();
      for (const live of await this.#subdirectories(directory)) directories.add(live.number);
    }
  }

  async #reach(directory: number): Promise<readonly TrashEntry[]> {
    this.#searched?.add(directory);
    await this.#readBuckets(bucketName(directory));
    return this.childrenOf(directory);
  }

  async #readAll(): Promise<void> {
    this.#searched = null;
    for (const name of this.#unreadBuckets.keys()) await this.#readBuckets(name);
  }

  async #readBuckets(name: Name): Promise<void> {
    const unread = this.#unreadBuckets.get(name) ?? [];
    this.#unreadBuckets.delete(name);
    for (const { bucket, place } of unread) await this.#read(bucket, place);
    await this.#onRead(this.#readCount);
  }

  /** An entry's former path from the namespace's root: "/a/b". */
  async pathOf({ parent, name }: TrashEntry): Promise<Name> {
    return `${await this.pathOfDirectory(parent)}/${name}`;
  }

  /** A directory's path, which is "" for the root. A deleted directory needs a search that has reached it. */
  async pathOfDirectory(number: number): Promise<Name> {
    const known = this.#paths.get(number);
    if (known !== undefined) return known;
    const unknown = `/inode-${number}`;
    // Ends a cycle among entries that no mount has made.
    this.#paths.set(number, unknown);
    const deleted = this.#deletedDirectories.get(number);
    const path = deleted === undefined ? ((await this.#livePath(number)) ?? unknown) : await this.pathOf(deleted);
    this.#paths.set(number, path);
    return path;
  }

  async #livePath(number: number): Promise<Name | null> {
    const directory = await this.#directory(number);
    const parent = directory === null ? null : await this.#directory(directory.stored.parent);
    if (directory === null || parent === null) return null;
    if (!this.#names.has(number)) {
      const { name } = directory;
      if (name !== "" && (await this.#namespace.directories.lookup(parent, name)) === directory) this.#names.set(number, name);
      else await this.#subdirectories(parent);
    }
    const name = this.#names.get(number);
    return name === undefined ? null : `${await this.pathOfDirectory(parent.number)}/${name}`;
  }

  async #subdirectories(directory: Inode): Promise<Dentry[]> {
    const known = this.#listed.get(directory.number);
    if (known !== undefined) return known;
    const found = await subdirectoriesOf(this.#namespace, directory);
    this.#listed.set(directory.number, found);
    for (const { number, name } of found) this.#names.set(number, name);
    return found;
  }

  /** The directory with this number, or null if the inode is gone or not a directory. */
  async #directory(number: number): Promise<Inode | null> {
    if (number < ROOT_INO || number > INO_MAX) return null;
    try {
      const inode = await this.#namespace.getStored(number);
      return inode.isDirectory && !inode.isOrphan ? inode : null;
    } catch (error) {
      if (isStale(error)) return null;
      throw error;
    }
  }

  /** Adds the entries of a day, group or bucket, and returns its subdirectories. */
  async #read(holder: Dentry, place: Place): Promise<Dentry[]> {
    const subdirectories: Dentry[] = [];
    const entries: TrashEntry[] = [];
    const wholeNames = new Map<Name, Name>();
    for await (const { dentry, inode } of entriesOf(this.#namespace, holder)) {
      await this.#onRead(++this.#readCount);
      if (dentry.type === FileType.DIRECTORY) subdirectories.push(dentry);
      const parsed = parseTrashName(dentry.name);
      if (parsed === null || inode === null || inode.isCorrupt || dentry.type === FileType.DIRECTORY) continue;
      const { uid, size, allocated, target, ctimeSec, ctimeNsec } = inode.attributes;
      if (parsed.kind === "name") wholeNames.set(dentry.name, target);
      else if (isValidName(parsed.name)) {
        const type = parsed.kind === "dir" ? FileType.DIRECTORY : dentry.type;
        const stored = { ...place, holder: holder.number, storedName: dentry.name, nameLink: null, storedBytes: Number(allocated) };
        entries.push({ ...parsed, ...stored, type, uid, bytes: Number(size), deletedMs: ctimeSec * 1e3 + ctimeNsec / 1e6 });
      }
    }
    for (const entry of entries) {
      const whole = entry.storedName.length === NAME_MAX_BYTES ? withWholeName(entry, wholeNames) : entry;
      this.#children.getOrInsert(whole.parent, []).push(whole);
      if (whole.kind === "dir") this.#deletedDirectories.set(whole.number, whole);
    }
    return subdirectories;
  }
}

function withWholeName(entry: TrashEntry, wholeNames: ReadonlyMap<Name, Name>): TrashEntry {
  const nameLink = formatTrashName({ ...entry, kind: "name" });
  const name = wholeNames.get(nameLink);
  return name?.startsWith(entry.name) === true && isValidName(name) ? { ...entry, name, nameLink } : entry;
}

function isValidName(name: Name): boolean {
  return name !== "." && name !== ".." && name.length <= NAME_MAX_BYTES && !name.includes("/");
}
