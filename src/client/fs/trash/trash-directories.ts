/** Finds, reads and removes the directories of the trash (trash-layout.ts). */
import { ROOT_INO } from "#common/protocol/limits.ts";
import type { Inode } from "../inodes/inode.ts";
import { MUST_YIELD } from "../inodes/lease-recall.ts";
import type { NamespaceCache } from "../inodes/namespace.ts";
import { newRoot } from "../inodes/open-namespace.ts";
import type { Tree } from "../names/tree.ts";
import { FsError } from "../posix/errno.ts";
import type { Caller, Name } from "../posix/vfs.ts";
import { FileType } from "../records/inode-record.ts";
import type { FileRef, LoadedEntry } from "../shard/loaded.ts";
import { DAY_PATTERN, retentionOf, TRASH_PATH } from "./trash-layout.ts";

/** The trash shows the names of all users' files. */
export const PRIVATE_MODE = FileType.DIRECTORY | 0o700;
/** .kiseki also leads to recovered files and snapshots. */
export const TOP_MODE = FileType.DIRECTORY | 0o755;
export const ROOT_CALLER: Caller = { uid: 0, gid: 0, pid: process.pid, umask: 0, onInterrupt: () => undefined };
/** Entries per round trip. */
const PAGE_ENTRIES = 1_024;
/** A step that has yielded to another mount's change is repeated this often. */
const YIELDS_MAX = 16;

export type Listable = Pick<NamespaceCache, "shard">;
export type Dentry = LoadedEntry["dentry"];

export interface Group extends Dentry {
  /** The retention. */
  readonly days: number;
}

/** The directory of the days; null: there is none. */
export async function findTrash(namespace: NamespaceCache): Promise<Inode | null> {
  let directory = await namespace.getDirectory(ROOT_INO);
  for (const name of TRASH_PATH) {
    const next = await namespace.directories.lookup(directory, name);
    if (next === null || !next.isDirectory) return null;
    directory = next;
  }
  return directory;
}

/** Takes no leases and caches nothing, so a large trash neither evicts inodes in use nor slows other mounts' deletions. */
export async function* pagesOf({ shard }: Listable, directory: FileRef, inodes: boolean, limit: number): AsyncGenerator<LoadedEntry[]> {
  for (let after: Uint8Array = new Uint8Array(), more = true; more;) {
    const page = await shard.list(directory, after, { limit, inodes, want: { lease: false, region0MaxBytes: 0 } });
    [after, more] = [page.lastHash, page.more];
    yield page.entries;
  }
}

export async function* entriesOf(namespace: Listable, directory: FileRef, inodes = true): AsyncGenerator<LoadedEntry> {
  for await (const page of pagesOf(namespace, directory, inodes, PAGE_ENTRIES)) yield* page;
}

export async function subdirectoriesOf(namespace: Listable, directory: FileRef): Promise<Dentry[]> {
  const found: Dentry[] = [];
  for await (const { dentry } of entriesOf(namespace, directory, false)) if (dentry.type === FileType.DIRECTORY) found.push(dentry);
  return found;
}

export async function daysOf(namespace: NamespaceCache): Promise<Dentry[]> {
  return await daysIn(namespace, await findTrash(namespace));
}

export async function daysIn(namespace: Listable, trash: FileRef | null): Promise<Dentry[]> {
  return trash === null ? [] : (await subdirectoriesOf(namespace, trash)).filter(({ name }) => DAY_PATTERN.test(name));
}

/** A day's entry as a group, or null if it is none. */
export function asGroup(dentry: Dentry): Group | null {
  const days = dentry.type === FileType.DIRECTORY ? retentionOf(dentry.name) : null;
  return days === null ? null : { ...dentry, days };
}

export async function groupsOf(namespace: NamespaceCache, day: FileRef): Promise<Group[]> {
  return (await subdirectoriesOf(namespace, day)).flatMap((dentry) => asGroup(dentry) ?? []);
}

/**
 * Creates a directory of the trash. It belongs to root and inherits no ACL, whoever creates it.
 */
export function createDirectory(tree: Tree, caller: Caller, parent: Inode, name: Name): Promise<Inode> {
  const mode = parent.number === ROOT_INO ? TOP_MODE : PRIVATE_MODE;
  return tree.make(caller, parent, name, mode, { copyOf: { attributes: { ...newRoot("", ROOT_CALLER), mode }, xattrs: new Map() } });
}

/** Removes a subdirectory unless it has entries. Returns false if another mount was faster. */
export async function removeIfEmpty(namespace: NamespaceCache, tree: Tree, parent: number, name: Name): Promise<boolean> {
  try {
    await tree.rmdir(await namespace.getDirectory(parent), name);
  } catch (error) {
    if (isGone(error)) return false;
    if (!(error instanceof FsError && error.code === "ENOTEMPTY")) throw error;
  }
  return true;
}

export async function pruneBuckets(namespace: NamespaceCache, tree: Tree, group: Dentry): Promise<void> {
  for (const { name } of await subdirectoriesOf(namespace, group)) await removeIfEmpty(namespace, tree, group.number, name);
}

/** Removes a group's empty buckets, and then the group if it is empty. */
export async function pruneGroup(namespace: NamespaceCache, tree: Tree, day: number, group: Dentry): Promise<void> {
  await pruneBuckets(namespace, tree, group);
  await removeIfEmpty(namespace, tree, day, group.name);
}

/** Repeats a step of a command, as the kernel repeats a system call that has yielded. */
export async function despiteYields<T>(step: () => Promise<T>): Promise<T> {
  for (let yields = 0; ; yields++) {
    try {
      return await step();
    } catch (error) {
      if (error !== MUST_YIELD || yields === YIELDS_MAX) throw error;
    }
  }
}

/** The entry or its directory no longer exists. */
export function isGone(error: unknown): boolean {
  return error instanceof FsError && (error.code === "ENOENT" || error.code === "ESTALE");
}
