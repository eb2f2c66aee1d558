/**
 * Finds out which files have a name below a directory, without a request as far as leases vouch for the cache. A directory records its
 * parent, but a file only the hash of its name. So the search goes upwards from a file whose last known name is still its only one, and
 * downwards from the directory for all others.
 */
import type { Inode } from "../inodes/inode.ts";
import type { NamespaceCache } from "../inodes/namespace.ts";
import { FsError } from "../posix/errno.ts";
import { FileType } from "../records/inode-record.ts";
import { hashText } from "../shard/loaded.ts";

/** The limits of the search downwards. Each directory can take a request. For a larger tree, storing a file needlessly costs less. */
const DIRECTORIES_MAX = 32;
const ENTRIES_MAX = 4_096;

/** The files that lie below the directory, and those for which that cannot be ruled out. */
export async function filesBelow(namespace: NamespaceCache, directory: number, files: readonly Inode[]): Promise<Set<Inode>> {
  const verdicts = new Map<number, Promise<boolean>>();
  let tree: Promise<Set<number> | null> | undefined;
  const isBelow = async (known: Inode): Promise<boolean> => {
    if (known.namedIn?.number === directory) return true;
    const { nlink, nameSum } = known.isOrphan ? known.stored : (await current(namespace, known.number)).stored;
    if (nlink === 0) return false;
    const parent = known.namedIn?.number;
    if (parent !== undefined && nlink === 1 && nameSum === hashText(namespace.shard.nameHash(parent, known.name)))
      return await verdicts.getOrInsertComputed(parent, () => isWithin(namespace, parent, directory));
    tree ??= numbersBelow(namespace, directory);
    return (await tree)?.has(known.number) ?? true;
  };
  // If a file's place cannot be read, its flush either works all the same, or reports the cause.
  const unlessKnown = (error: unknown): true | Promise<never> => error instanceof FsError || Promise.reject(error);
  const found = await Promise.all(files.map((file) => isBelow(file).catch(unlessKnown)));
  return new Set(files.filter((_, i) => found[i]));
}

/** An inode with every rename that has returned on any mount. The node also reports changes to the holder of a range. */
async function current(namespace: NamespaceCache, number: number): Promise<Inode> {
  const inode = namespace.peek(number);
  return inode !== undefined && (namespace.isCurrent(inode) || namespace.order.isUsable(inode))
    ? inode
    : await namespace.fetchAgain(number);
}

/** Whether the directory `number` is `directory`, or may lie below it. */
async function isWithin(namespace: NamespaceCache, number: number, directory: number): Promise<boolean> {
  const path = await pathUpTo(namespace, number, directory);
  // Two renames during one walk can show a path that never existed, so a second walk has to agree.
  return path === null || path !== (await pathUpTo(namespace, number, directory));
}

/** The numbers from a directory up to the mount's top, as one string. null: they include `directory`, or form a cycle. */
async function pathUpTo(namespace: NamespaceCache, number: number, directory: number): Promise<string | null> {
  const path = new Set<number>();
  for (let at = number; at !== 0 && at !== namespace.topNumber; at = (await current(namespace, at)).stored.parent) {
    if (at === directory || path.has(at)) return null;
    path.add(at);
  }
  return directory === namespace.topNumber ? null : [...path].join();
}

/** The inode numbers of all entries below a directory. null: the tree is too large, or has changed during the search. */
async function numbersBelow(namespace: NamespaceCache, directory: number): Promise<Set<number> | null> {
  const { directories } = namespace;
  const numbers = new Set<number>();
  const listed = new Map<Inode, number>();
  const pending = [directory];
  for (const next of pending) {
    const dir = await current(namespace, next);
    if (pending.length > DIRECTORIES_MAX || numbers.size + (dir.counters?.entries ?? 0) > ENTRIES_MAX) return null;
    if (!directories.directoryOf(dir).isComplete) await directories.listWhole(dir);
    const { isComplete, entries, changes } = directories.directoryOf(dir);
    if (!isComplete) return null;
    listed.set(dir, changes);
    for (const { number, type } of entries.values()) {
      numbers.add(number);
      if (number !== 0 && type === FileType.DIRECTORY) pending.push(number);
    }
  }
  return listed.entries().every(([dir, changes]) => directories.directoryOf(dir).changes === changes) ? numbers : null;
}
