/** The entries of the trash at or below a path. */
import { isAtOrBelow, type UserView } from "../names/user-view.ts";
import { Permission } from "../posix/acl.ts";
import type { Name } from "../posix/vfs.ts";
import { type TrashEntry, TrashIndex } from "./trash-index.ts";

/** Reports the progress of a long command, and may pause it. `total` is null while the trash is being read. */
export type OnProgress = (done: number, total: number | null) => Promise<void>;

export interface DeletedPath {
  /** The entry's path in the user's view. */
  readonly path: Name;
  readonly entry: TrashEntry;
}

export interface TrashSelection {
  readonly index: TrashIndex;
  /** The entries of all users, sorted by path, and the newest of one path first. */
  readonly found: readonly DeletedPath[];
  /** The newest deleted directory of each path, whoever owns it. */
  readonly directories: ReadonlyMap<Name, TrashEntry>;
  /** The owners of all deleted directories of each path. */
  readonly owners: ReadonlyMap<Name, ReadonlySet<number>>;
}

/** Selects the entries at or below `top`. The deleted directories above `to`, the destination of a restore, are found too. */
export async function selectTrash(view: UserView, top: Name, onProgress: OnProgress, to = top): Promise<TrashSelection> {
  const index = await TrashIndex.open(view.namespace, (entries) => onProgress(entries, null));
  const viewPath = await index.pathOfDirectory(view.top.number);
  await index.search(viewPath + top, true);
  if (to !== top) await index.search(viewPath + to, false);
  const found: DeletedPath[] = [];
  const directories = new Map<Name, TrashEntry>();
  const owners = new Map<Name, Set<number>>();
  for (const entry of index.entries.sort((a, b) => b.deletedMs - a.deletedMs)) {
    const whole = await index.pathOf(entry);
    if (!isAtOrBelow(whole, viewPath)) continue;
    const path = whole.slice(viewPath.length);
    if (entry.kind === "dir" && !directories.has(path)) directories.set(path, entry);
    if (entry.kind === "dir") owners.set(path, (owners.get(path) ?? new Set<number>()).add(entry.uid));
    if (isAtOrBelow(path, top)) found.push({ path, entry });
  }
  return { index, found: found.sort((a, b) => Number(a.path > b.path) - Number(a.path < b.path)), directories, owners };
}

/** Narrows a selection to the entries that the user may see, and that were deleted at `sinceMs` or later. */
export async function visibleSince(view: UserView, selection: TrashSelection, sinceMs: number): Promise<TrashSelection> {
  const found: DeletedPath[] = [];
  for (const one of selection.found)
    if (view.actsFor(one.entry.uid) && one.entry.deletedMs >= sinceMs && (await view.reaches(one.path))) found.push(one);
  return { ...selection, found };
}

/**
 * Whether `visibleSince` omits an entry whose existence the user may know: one of their own behind a closed directory, or another user's
 * in a directory that they may search. Otherwise a guessed path would reveal the names in a private directory.
 * `isOmitted` judges each such entry, given whether it is the newest of its path.
 */
export async function hidesEntries(
  view: UserView,
  { index, found }: TrashSelection,
  sinceMs: number,
  isOmitted: (deleted: DeletedPath, isNewest: boolean) => Promise<boolean>,
): Promise<boolean> {
  const searchable = new Map<TrashEntry, boolean>();
  const maySearchAbove = async (entry: TrashEntry): Promise<boolean> => {
    const record = index.deletedParentOf(entry);
    if (record === undefined) return true;
    if (!searchable.has(record)) {
      // Ends a cycle among entries that no mount has made.
      searchable.set(record, false);
      const stored = await view.namespace.directories.lookup(await view.namespace.getDirectory(record.holder), record.storedName);
      searchable.set(record, stored !== null && (await view.may(stored, Permission.SEARCH)) && (await maySearchAbove(record)));
    }
    return searchable.get(record) === true;
  };
  for (const [i, one] of found.entries()) {
    if (one.entry.deletedMs < sinceMs) continue;
    const isReached = await view.reaches(one.path);
    const isHidden = view.actsFor(one.entry.uid) ? !isReached : isReached && (await maySearchAbove(one.entry));
    if (isHidden && (await isOmitted(one, found[i - 1]?.path !== one.path))) return true;
  }
  return false;
}

/** The selection without the directories that exist again. */
export async function stillDeleted(view: UserView, { found }: TrashSelection): Promise<DeletedPath[]> {
  const deleted: DeletedPath[] = [];
  for (const one of found) if (one.entry.kind !== "dir" || (await view.find(one.path))?.isDirectory !== true) deleted.push(one);
  return deleted;
}
