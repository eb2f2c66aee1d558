/** Decides which names the kernel may cache, and checks those that it has cached. */
import { ROOT_INO } from "#common/protocol/limits.ts";
import type { Inode } from "../inodes/inode.ts";
import type { Name, Vfs } from "../posix/vfs.ts";
import { numberOf, type VolumeTable } from "../volume-table.ts";

/**
 * For this long after a change of a directory, more changes are likely, and a name that one of them outdates can stall the directory
 * (fuse/ops/directory-bar.ts). It is the longest time that the kernel caches a name.
 */
const SETTLED_SECONDS = 5;
/** Another mount counts as active for this long after it has needed a lease, which outlasts the pauses within a job's step. */
const COMPANY_MS = 60_000;

/** See Vfs. */
export function holdsName(volumes: VolumeTable, parent: number, name: Name, ino: number | null | undefined): boolean {
  // The node does not notify mounts when a namespace is created or deleted.
  if (volumes.isSynthetic(parent)) return parent === ROOT_INO;
  if (ino === null && volumes.snapshots?.mayProvide(name) === true) return false;
  const { namespace, reserved } = volumes.of(parent);
  if (namespace.bypassesCache(numberOf(parent))) return true;
  const entry = namespace.directories.heldEntry(numberOf(parent), name);
  // The trash gains and loses names without the kernel's knowledge.
  if (entry === undefined || reserved.hasNumber(numberOf(parent))) return false;
  // A build keeps searching the directories that it writes, so this mount's own change does not count.
  if (ino === null && justChanged(volumes, parent)?.directory.lastOwnChange === null) return false;
  return ino === undefined || (entry.number === 0 ? null : namespace.mountIno(entry.number)) === ino;
}

/** See Vfs. */
export function isBusyDirectory(volumes: VolumeTable, ino: number): boolean {
  const dir = justChanged(volumes, ino);
  // A new directory is where other mounts meet this one for the first time.
  return (
    dir !== null &&
    (dir.directory.lastOwnChange !== "entry" || performance.now() - volumes.of(ino).namespace.leases.neededAtMs < COMPANY_MS)
  );
}

/** The cached directory, unless it is settled. */
function justChanged(volumes: VolumeTable, ino: number): Inode | null {
  const dir = volumes.cached(ino);
  if (dir === undefined || volumes.of(ino).isSnapshot) return null;
  const changedSec = dir.counters !== null && dir.counters.bumps > 0 ? dir.counters.mtimeSec : dir.ctimeSec;
  return Math.abs(Date.now() / 1000 - changedSec) < SETTLED_SECONDS ? dir : null;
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
