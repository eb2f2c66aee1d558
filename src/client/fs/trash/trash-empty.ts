/** Deletes entries of the trash for good, before they expire. */
import type { Inode } from "../inodes/inode.ts";
import type { UserView } from "../names/user-view.ts";
import { type ErrnoName, FsError } from "../posix/errno.ts";
import type { Name } from "../posix/vfs.ts";
import type { Volume } from "../volume.ts";
import { daysOf, despiteYields, groupsOf, pruneBuckets } from "./trash-directories.ts";
import type { TrashEntry } from "./trash-index.ts";
import type { OnProgress, TrashSelection } from "./trash-selection.ts";

export interface EmptyReport {
  entries: number;
  bytes: number;
  /** Entries of other users that remain, counted only for root. */
  others: number;
  readonly failures: { readonly path: Name; readonly code: ErrnoName }[];
}

/** Whether an entry is to be deleted. The user's own entries are, or with `allUsers` those of everyone for whom the user acts. */
export function isToEmpty(view: UserView, owner: number, allUsers: boolean): boolean {
  return allUsers ? view.actsFor(owner) : view.owns(owner);
}

/** Deletes the entries of the selection that `isToEmpty` accepts. */
export async function emptyTrash(
  view: UserView,
  volume: Volume,
  { index, found }: TrashSelection,
  allUsers: boolean,
  onProgress: OnProgress,
): Promise<EmptyReport> {
  const { namespace, tree } = volume;
  const isChosen = (uid: number): boolean => isToEmpty(view, uid, allUsers);
  const chosen = found.filter(({ entry }) => isChosen(entry.uid));
  const others = found.filter(({ entry }) => view.actsFor(entry.uid)).length - chosen.length;
  const report: EmptyReport = { entries: 0, bytes: 0, others, failures: [] };
  const gone = new Set<TrashEntry>();
  const requireChosen = (_dir: Inode, _name: Name, { uid }: Inode): void => {
    if (!isChosen(uid)) throw new FsError("EPERM");
  };
  // A directory comes after its entries. It stays while any of them does, because they need it for their paths.
  for (const [done, { path, entry }] of chosen.toReversed().entries()) {
    await onProgress(done, chosen.length);
    if (entry.kind === "dir" && !index.childrenOf(entry.number).every((child) => gone.has(child))) continue;
    try {
      const holder = await namespace.getDirectory(entry.holder);
      volume.forgetDeleted(await despiteYields(() => tree.unlink(holder, entry.storedName, 0, { requireMayRemove: requireChosen })));
      gone.add(entry);
      report.entries++;
      report.bytes += entry.storedBytes;
      const { nameLink } = entry;
      if (nameLink !== null) await despiteYields(() => tree.unlink(holder, nameLink));
    } catch (error) {
      if (!(error instanceof FsError)) throw error;
      if (error.code === "ENOENT") gone.add(entry);
      else report.failures.push({ path, code: error.code });
    }
  }
  // Buckets count towards the inode quota.
  const groups = new Set(chosen.flatMap(({ entry }) => (entry.holder === entry.group ? [] : entry.group)));
  for (const day of groups.size === 0 ? [] : await daysOf(namespace))
    for (const group of await groupsOf(namespace, day)) if (groups.has(group.number)) await pruneBuckets(namespace, tree, group);
  await namespace.shard.sync();
  return report;
}
