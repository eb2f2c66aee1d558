/** Maps inodes back to paths for inspecting a running mount. Uses only the cache and staged datasets, and sends no request. */

import { setImmediate as nextTurn } from "node:timers/promises";
import { pathText } from "#common/protocol/codec/path-text.ts";
import type { Inode } from "../inodes/inode.ts";
import type { NamespaceCache } from "../inodes/namespace.ts";
import type { Name } from "../posix/vfs.ts";
import { FileType } from "../records/inode-record.ts";

/** A path has at most 4,096 bytes, so greater depth means an invalid response. */
const DEPTH_MAX = 2_048;
/** Staged names that are searched between two requests of applications, and in all. */
const STEP_ENTRIES = 512;
const STAGED_ENTRIES_MAX = 2_000_000;

export type MayList = (directory: Inode) => boolean;

/**
 * Returns one path for each inode that has a cached one: "a/b/c" relative to the namespace's top directory, "" for that itself. Scans every
 * cached name, which can take a few milliseconds. With `mayList`, a path leads only through directories that it accepts.
 */
export async function pathsOf(namespace: NamespaceCache, numbers: ReadonlySet<number>, mayList?: MayList): Promise<Map<number, string>> {
  const found = new Map<number, string>();
  if (numbers.has(namespace.topNumber)) found.set(namespace.topNumber, "");
  for (const directory of namespace.inodes) {
    for (const [name, { number }] of directory.cachedDirectory?.everKnown() ?? []) {
      if (!numbers.has(number) || found.has(number)) continue;
      const above = directoryPath(namespace, directory, mayList);
      if (above !== null) found.set(number, pathText(Buffer.from(above + name, "latin1")));
    }
  }
  // Another mount's change of a directory drops its cached names, but a file still has its last known one.
  for (const number of numbers) {
    const inode = found.has(number) ? undefined : namespace.peek(number);
    if (inode?.namedIn == null || inode.nlink === 0) continue;
    const above = directoryPath(namespace, inode.namedIn, mayList);
    if (above !== null) found.set(number, pathText(Buffer.from(above + inode.name, "latin1")));
  }
  const uncached = new Set([...numbers].filter((number) => !found.has(number) && namespace.bypassesCache(number)));
  if (uncached.size > 0 && mayList === undefined) await findStaged(namespace, uncached, found);
  return found;
}

/** A snapshot's mount caches no name of a staged directory, so this walks the datasets, from their cached top directories. */
async function findStaged(namespace: NamespaceCache, missing: Set<number>, found: Map<number, string>): Promise<void> {
  const pending = [...namespace.inodes].flatMap((top) => {
    const above = top.isDirectory && namespace.bypassesCache(top.number) ? directoryPath(namespace, top) : null;
    return above === null ? [] : { directory: top.number, above, after: 0 };
  });
  for (let searched = 0, next = pending.pop(); next !== undefined; next = pending.pop()) {
    const entries = namespace.shard.staged?.entries(next.directory, next.after, STEP_ENTRIES) ?? [];
    if (entries.length === STEP_ENTRIES) pending.push({ ...next, after: entries.at(-1)?.cookie ?? 0 });
    for (const { name, number, type } of entries) {
      if (missing.delete(number)) found.set(number, pathText(Buffer.from(next.above + name, "latin1")));
      if (type === FileType.DIRECTORY) pending.push({ directory: number, above: `${next.above}${name}/`, after: 0 });
    }
    searched += entries.length;
    if (missing.size === 0 || searched >= STAGED_ENTRIES_MAX) return;
    await nextTurn();
  }
}

/** "a/b/", or "" for the root; null if a component is not cached. */
function directoryPath(namespace: NamespaceCache, directory: Inode, mayList?: MayList): string | null {
  if (mayList?.(directory) === false) return null;
  const names: Name[] = [];
  for (let at = directory; at.number !== namespace.topNumber;) {
    const parent = namespace.peek(at.stored.parent);
    const name = parent === undefined || mayList?.(parent) === false ? null : nameIn(parent, at);
    if (parent === undefined || name === null || names.push(`${name}/`) > DEPTH_MAX) return null;
    at = parent;
  }
  return names.reverse().join("");
}

function nameIn(directory: Inode, { number, namedIn, name: lastName }: Inode): Name | null {
  for (const [name, entry] of directory.cachedDirectory?.everKnown() ?? []) if (entry.number === number) return name;
  return namedIn === directory ? lastName : null;
}
