/** Discards the partial entries (partial-names.ts) that no run will complete. */
import { Errno } from "#client/fs/posix/errno.ts";
import type { Name } from "#client/fs/posix/vfs.ts";
import { FileType } from "#client/fs/records/inode-record.ts";
import { endsRun, fromSource } from "./failures.ts";
import { keyOfPartial, resumableName, uniqueName } from "./partial-names.ts";
import type { Run } from "./run.ts";
import { childPath, keyOf } from "./scope.ts";
import { selectedEntries } from "./survey.ts";
import { type Directory, ignoring, type Stat, typeOf } from "./tree.ts";

/** Whether a name is a partial one that this shard is responsible for. `path` is the path of its directory. */
export function isOwnPartial({ shard, options: { only } }: Run, path: Name, name: Name): boolean {
  const key = keyOfPartial(name);
  return key !== null && shard.ownsKey(key) && (path !== "" || only === undefined || key === keyOf(only));
}

/** Deletes a file or a whole tree, and bypasses the trash. */
export async function discardEntry(run: Run, directory: Directory, name: Name): Promise<void> {
  const stat = await directory.lookup(name);
  if (stat === null) return;
  if (typeOf(stat) !== FileType.DIRECTORY) return void (await ignoring([Errno.ENOENT], directory.discard(name)));
  using inner = await directory.openDirectory(name);
  await run.guard.enter("destination", inner);
  // A concurrent run must not publish what is left of it.
  const doomed = uniqueName(name);
  if (!(await ignoring([Errno.ENOENT], directory.rename(name, doomed)))) return;
  for (const entry of (await Array.fromAsync(inner.list())).flat()) {
    await run.pause();
    await discardEntry(run, inner, entry.name);
  }
  await ignoring([Errno.ENOENT], directory.discard(doomed, true));
}

/** A partial entry that has neither been completed nor changed while its directory was synced belongs to no run. */
export async function discardUnchanged(run: Run, directory: Directory, partials: ReadonlyMap<Name, Stat>): Promise<void> {
  for (const [name, before] of partials) {
    const now = run.removals.waiting.has(name) ? null : await directory.lookup(name);
    if (now !== null && isUnchanged(before, now)) await discardEntry(run, directory, name);
  }
}

/** Only a complete file gets further names. Its ctime says nothing about this one, because the run itself changes the others. */
function isUnchanged(before: Stat, now: Stat): boolean {
  if (typeOf(before) !== FileType.DIRECTORY && before.nlink > 1) return now.id === before.id;
  return now.ctime.sec === before.ctime.sec && now.ctime.nsec === before.ctime.nsec;
}

/**
 * Discards the outdated entries of a directory below a partial name, which an interrupted run has filled from an earlier state of the
 * source.
 */
export async function discardOutdated(run: Run, source: Directory, destination: Directory, path: Name): Promise<void> {
  for (const { name, type } of (await Array.fromAsync(destination.list())).flat()) {
    if (keyOfPartial(name) !== null) continue;
    const stat = run.selects(childPath(path, name), type === FileType.DIRECTORY) ? await fromSource(source.lookup(name)) : null;
    if (stat === null || typeOf(stat) !== type) await discardEntry(run, destination, name);
  }
}

/**
 * Discards the useless partial entries of a full destination. It searches all of it, also the directories that the source lacks. It spares
 * the files that `source` can resume, and returns the number of discarded entries.
 */
export async function discardUseless(run: Run, source: Directory | null, destination: Directory, path: Name = ""): Promise<number> {
  const partials = new Set<Name>();
  let count = 0;
  const descend = async (name: Name): Promise<number> => {
    using to = await destination.openDirectory(name);
    if (run.staysOutOf(to, childPath(path, name))) return 0;
    await run.guard.enter("destination", to);
    using from = (await source?.openDirectory(name).catch(unlessFinal)) ?? null;
    return await discardUseless(run, from, to, childPath(path, name));
  };
  for await (const page of destination.list()) {
    await run.pause();
    for (const { name, type } of page) {
      if (keyOfPartial(name) !== null) {
        if (isOwnPartial(run, path, name) && !run.removals.waiting.has(name)) partials.add(name);
      } else if (type === FileType.DIRECTORY && run.selects(childPath(path, name), true)) {
        count += (await descend(name).catch(unlessFinal)) ?? 0;
      }
    }
  }
  if (source !== null && partials.size > 0) await spareResumable(run, source, destination, path, partials);
  for (const name of partials) await discardEntry(run, destination, name);
  return count + partials.size;
}

/** Several new versions next to their old ones can each hold the space that the others need, so these start again one by one. */
async function spareResumable(run: Run, source: Directory, destination: Directory, path: Name, partials: Set<Name>): Promise<void> {
  const keys = new Set(partials.values().map(keyOfPartial));
  for await (const page of selectedEntries(run, source, path)) {
    for (const { name } of page) {
      const child = childPath(path, name);
      const stat = keys.has(keyOf(child)) ? await fromSource(source.lookup(name)) : null;
      if (stat !== null && (run.interruptedFiles <= 1 || (await destination.lookup(name)) === null))
        partials.delete(resumableName(child, stat));
    }
  }
}

/** The walk that copies reports the failures that matter. */
function unlessFinal(error: unknown): null {
  if (endsRun(error)) throw error;
  return null;
}
