/** Decides which names the kernel may cache, and checks those that it has cached. */
import { ROOT_INO } from "#common/protocol/limits.ts";
import type { NamespaceCache } from "../inodes/namespace.ts";
import { type Name, UNSEEN_PID, type Vfs } from "../posix/vfs.ts";
import { numberOf, type VolumeTable } from "../volume-table.ts";

/**
 * For this long after a change of a directory, the kernel caches no absent names in it. Another mount may soon create them, and
 * an outdated name can stall the directory (fuse/ops/directory-bar.ts). It is the longest time that the kernel caches a name.
 */
const SETTLED_SECONDS = 5;

/** See Vfs. */
export function holdsName(volumes: VolumeTable, parent: number, name: Name, ino: number | null | undefined, pid: number): boolean {
  // The node does not notify mounts when a namespace is created or deleted.
  if (volumes.isSynthetic(parent)) return parent === ROOT_INO;
  if (ino === null && volumes.snapshots?.mayProvide(name) === true) return false;
  const { namespace, reserved, isSnapshot } = volumes.of(parent);
  if (namespace.bypassesCache(numberOf(parent))) return true;
  const entry = namespace.directories.heldEntry(numberOf(parent), name);
  // The trash gains and loses names without the kernel's knowledge.
  if (entry === undefined || reserved.hasNumber(numberOf(parent))) return false;
  if (ino === null && !isSnapshot && maySoonGainNames(namespace, numberOf(parent), pid)) return false;
  return ino === undefined || (entry.number === 0 ? null : namespace.mountIno(entry.number)) === ino;
}

function maySoonGainNames(namespace: NamespaceCache, directory: number, pid: number): boolean {
  const dir = namespace.peek(directory);
  if (dir === undefined || Math.abs(Date.now() / 1000 - dir.ctimeSec) >= SETTLED_SECONDS) return false;
  // A build keeps searching the directories that it writes. Its threads can give way to an expiry, unless they have no pid.
  return !dir.directory.hasOwnChange || (pid === UNSEEN_PID && !namespace.order.isAlone);
}

/** See Vfs. */
export async function currentInos(
  volumes: VolumeTable,
  vfs: Pick<Vfs, "lookup">,
  parent: number,
  names: readonly Name[],
): Promise<(number | null)[]> {
  const lookUp = async (name: Name): Promise<number | null> => (await vfs.lookup(parent, name))?.ino ?? null;
  if (volumes.isSynthetic(parent)) return await Promise.all(names.map(lookUp));
  const { namespace } = volumes.of(parent);
  const dir = await namespace.getForLookup(numberOf(parent));
  if (namespace.isStaged(dir)) return await Promise.all(names.map(lookUp));
  // Lookups would take a request each, and leases that other mounts' changes must recall.
  const only = names.map((name) => namespace.shard.nameHash(dir.number, name)).sort(Buffer.compare);
  const want = { lease: false, region0MaxBytes: 0 };
  const { entries, more } = await namespace.shard.list(dir, new Uint8Array(), { limit: only.length, inodes: false, want, only });
  const found = new Map(entries.map(({ dentry }) => [dentry.name, namespace.mountIno(dentry.number)]));
  return await Promise.all(names.map((name) => found.get(name) ?? (more ? lookUp(name) : null)));
}
