/** The entries of the trash at or below a path. */
import { isAtOrBelow, type UserView } from "../names/user-view.ts";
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

/** The selection without the directories that exist again. */
export async function stillDeleted(view: UserView, { found }: TrashSelection): Promise<DeletedPath[]> {
  const deleted: DeletedPath[] = [];
  for (const one of found) if (one.entry.kind !== "dir" || (await view.find(one.path))?.isDirectory !== true) deleted.push(one);
  return deleted;
}
