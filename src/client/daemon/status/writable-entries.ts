/** Narrows a command to the entries of the trash whose directories its sender reaches through a writable mount. */
import { splitPath, type UserView } from "#client/fs/names/user-view.ts";
import type { ErrnoName } from "#client/fs/posix/errno.ts";
import type { Name } from "#client/fs/posix/vfs.ts";
import type { DeletedPath } from "#client/fs/trash/trash-selection.ts";

/** The directories in one request for proofs. The sender needs a few milliseconds for them. */
const PROOF_BATCH = 1_024;

export interface Directory {
  /** The directory's path in the user's view. */
  readonly path: Name;
  readonly ino: number;
}

/** Resolves to those directories for which the sender has write access. */
export type FindWritable = (directories: readonly Directory[]) => Promise<readonly Directory[]>;

export interface WritableEntries {
  readonly found: DeletedPath[];
  readonly failures: { readonly path: Name; readonly code: ErrnoName }[];
}

/** Each directory counts by itself, because a read-only mount can cover part of a writable one. `changedBy`: the paths that an entry affects. */
export async function writableEntries(
  view: UserView,
  entries: readonly DeletedPath[],
  changedBy: (entry: DeletedPath) => Name[],
  findWritable: FindWritable,
): Promise<WritableEntries> {
  const byParent = new Map<Name, Directory>();
  const parentsOf = (entry: DeletedPath): Name[] => changedBy(entry).map((path) => splitPath(path)[0]);
  for (const entry of entries)
    for (const parent of parentsOf(entry)) if (!byParent.has(parent)) byParent.set(parent, await view.deepestDirectory(parent));
  const directories = [...new Map([...byParent.values()].map((directory) => [directory.path, directory])).values()];
  const writable = new Set<Name | undefined>();
  for (const batch of directories.values().chunks(PROOF_BATCH)) for (const { path } of await findWritable(batch)) writable.add(path);
  const result: WritableEntries = { found: [], failures: [] };
  for (const entry of entries) {
    const refused = changedBy(entry).find((path) => !writable.has(byParent.get(splitPath(path)[0])?.path));
    if (refused === undefined) result.found.push(entry);
    else result.failures.push({ path: refused, code: "EROFS" });
  }
  return result;
}
