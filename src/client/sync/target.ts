/**
 * Chooses the name of an entry's copy. No rename exchanges a file for a directory, so the old entry has to be deleted. The copy then waits
 * under a partial name, where it is also verified, until the run may delete.
 */
import { Errno } from "#client/fs/posix/errno.ts";
import type { Name } from "#client/fs/posix/vfs.ts";
import { FileType } from "#client/fs/records/inode-record.ts";
import { EntryError, isUnreadable } from "./failures.ts";
import type { OtherCase } from "./letter-case.ts";
import { waitingName } from "./partial-names.ts";
import type { Mode, Run } from "./run.ts";
import { childPath, parentPath } from "./scope.ts";
import { type Directory, ignoring, isEmpty, type ListedName, type Stat, textOf, typeOf } from "./tree.ts";

/** A name of the source, and its directory in both trees. */
export interface Named {
  readonly source: Directory;
  /** The directory in the destination, or null if a plan or a verification has not found it. */
  readonly destination: Directory | null;
  /** The path of `destination`, which may have a partial name in it. */
  readonly destinationPath: Name;
  readonly name: Name;
  readonly path: Name;
  readonly otherCase: OtherCase | undefined;
}

export interface Target {
  readonly target: Name;
  /** The entry that has this name now. */
  readonly existing: Stat | null;
}

/** @throws EntryError if another entry has its place, and must stay */
export async function findTarget(run: Run, mode: Mode, named: Named, isDirectory: boolean): Promise<Target> {
  const { destination, name, path, otherCase } = named;
  if (otherCase !== undefined) requireReplaceable(run, path, otherCase);
  if (destination === null) return { target: name, existing: null };
  if (otherCase !== undefined) return await replace(run, mode, { ...named, destination }, otherCase, isDirectory);
  // A new copy repairs a file whose attributes are corrupt.
  const existing = await destination.lookup(name).catch((error) => (!isDirectory && isUnreadable(error) ? null : Promise.reject(error)));
  if (existing === null || (typeOf(existing) === FileType.DIRECTORY) === isDirectory) return { target: name, existing };
  if (isDirectory && !run.shard.isWhole) {
    // All shards fill this directory, and none of them knows when it is complete.
    const old = { name, type: typeOf(existing) };
    if (mode === "copy") await run.earlyDeletions.run(() => deleteAtOnce(run, destination, old, path));
    else if (run.options.dryRun === true && run.shard.takes(path)) run.removals.add(parentPath(path), old);
    return { target: name, existing: null };
  }
  if (!isDirectory && run.options.deletes !== true) {
    using directory = await destination.openDirectory(name);
    if (!(await isEmpty(directory)))
      throw new EntryError("destination", "a directory that is not empty has this name; add --delete to replace it");
  }
  return await replace(run, mode, { ...named, destination }, { name, type: typeOf(existing) }, isDirectory);
}

async function deleteAtOnce(run: Run, directory: Directory, { name, type }: ListedName, path: Name): Promise<void> {
  const excess = run.excessDeletions(1);
  if (excess !== null) throw new EntryError("destination", `a file has this directory's name: ${excess}; raise the limit`);
  if (await ignoring([Errno.ENOENT, Errno.EISDIR], directory.unlink(name))) await run.note({ action: "delete", path, type, bytes: 0 });
}

function requireReplaceable(run: Run, path: Name, other: OtherCase): void {
  const refusal = (why: string): EntryError => new EntryError("destination", `the destination ignores case, and ${why}`);
  if (other.isInSource) throw refusal(`the source also has ${textOf(other.name)}; rename or exclude one of them`);
  const mayGo = run.shard.isWhole && run.selects(childPath(parentPath(path), other.name), other.type === FileType.DIRECTORY);
  if (mayGo && run.options.deletes === true) return;
  throw refusal(`has ${textOf(other.name)} in its place; rename that${mayGo ? ", or add --delete to replace it" : ""}`);
}

async function replace(
  run: Run,
  mode: Mode,
  { destination, name, path }: Named & { readonly destination: Directory },
  old: ListedName,
  isDirectory: boolean,
): Promise<Target> {
  const partial = waitingName(run.shard.ownKeyFor(path), path, isDirectory);
  run.removals.add(parentPath(path), { name: old.name, type: old.type, replacement: { partial, name } });
  return { target: partial, existing: mode === "plan" ? null : await destination.lookup(partial) };
}
