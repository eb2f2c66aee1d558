/**
 * Deletes the entries in removals.ts, and gives the waiting copies their names. Excluded entries stay, and so do their directories.
 * A first pass changes nothing. It finds the obstacles and counts, so that a run deletes all or nothing wherever that can be foreseen.
 */
import { Errno } from "#client/fs/posix/errno.ts";
import type { Name } from "#client/fs/posix/vfs.ts";
import { FileType } from "#client/fs/records/inode-record.ts";
import { copyAttributes, directoryAttributes } from "./attributes.ts";
import { EntryError, fromSource } from "./failures.ts";
import { discardEntry } from "./leftovers.ts";
import { ignoresCase } from "./letter-case.ts";
import { keyOfPartial } from "./partial-names.ts";
import { type Removal, Removals } from "./removals.ts";
import type { Run } from "./run.ts";
import { childPath } from "./scope.ts";
import { Tasks } from "./slots.ts";
import { type Directory, errnoOf, ignoring, isEmpty, type ListedName, typeOf } from "./tree.ts";

/** Another shard or run has deleted the entry, or replaced it by one of another type. */
const GONE_ERRNOS: readonly number[] = [Errno.ENOENT, Errno.ENOTDIR, Errno.EISDIR];

/** "list" is for a dry run. "abandon" keeps the old entries, and discards the waiting copies. */
type Purpose = "check" | "list" | "delete" | "abandon";

/** Takes the run's removals. Returns false if a failure has prevented them. @throws the reason of the run's `stop` */
export async function deleteRemovals(run: Run, source: Directory, destination: Directory): Promise<boolean> {
  const { removals, counts } = run;
  const { dryRun = false } = run.options;
  run.removals = new Removals();
  const pass = (purpose: Purpose): Promise<number> => new Pass(run, purpose).run(removals, source, destination);
  const excess = counts.failures > 0 ? null : run.excessDeletions(await pass("check"));
  if (dryRun && counts.failures === 0) await pass("list");
  if (excess !== null) run.fail({ path: "", side: "destination", message: `${excess}; check the list of --dry-run, and raise the limit` });
  const mayDelete = counts.failures === 0;
  if (dryRun || removals.isEmpty || (!mayDelete && removals.waiting.size === 0)) return mayDelete;
  await pass(mayDelete ? "delete" : "abandon");
  await destination.tree.sync();
  return mayDelete;
}

class Pass {
  readonly #run: Run;
  readonly #purpose: Purpose;
  readonly #ignoresCase = new WeakMap<Directory, Promise<boolean | null>>();
  #count = 0;

  constructor(run: Run, purpose: Purpose) {
    this.#run = run;
    this.#purpose = purpose;
  }

  /** Returns the number of deletions. */
  async run(removals: Removals, source: Directory, destination: Directory): Promise<number> {
    await this.#run.attempt("", () => this.#directory(removals, source, destination, ""));
    this.#run.stop.throwIfAborted();
    return this.#count;
  }

  async #directory({ entries, subdirectories }: Removals, source: Directory, destination: Directory, path: Name): Promise<void> {
    const below = Array.from(subdirectories, ([name, removals]) => ({ name, type: FileType.DIRECTORY, removals }));
    await this.#forEach([below], path, async ({ name, removals }, child) => {
      using from = await fromSource(source.openDirectory(name));
      using to = await destination.openDirectory(name);
      await this.#run.guard.enter("destination", to);
      await this.#directory(removals, from, to, child);
    });
    await this.#forEach([[...entries.values()]], path, async (removal, child) => {
      const { replacement } = removal;
      if (replacement !== undefined) await this.#replace(destination, { ...removal, replacement }, child);
      else if (this.#purpose !== "abandon" && (await this.#isStillExtra(source, removal))) await this.#remove(destination, removal, child);
    });
    if (entries.size === 0 || this.#purpose === "check" || this.#purpose === "list") return;
    const wanted = await directoryAttributes(this.#run.options, source, destination, path);
    if (wanted !== null) await copyAttributes(wanted, destination);
  }

  /** Runs the work on a directory's entries concurrently, and returns their number. */
  async #forEach<T extends ListedName>(
    pages: readonly (readonly T[])[] | AsyncIterable<readonly T[]>,
    path: Name,
    work: (entry: T, path: Name) => Promise<void>,
  ): Promise<number> {
    const run = this.#run;
    const tasks = new Tasks();
    let count = 0;
    try {
      for await (const page of pages) {
        for (const entry of page) {
          await run.pause();
          count++;
          const child = childPath(path, entry.name);
          const task = (): Promise<void> => run.attempt(child, () => work(entry, child));
          if (entry.type === FileType.DIRECTORY) await tasks.addOrRun(run.directories, task);
          else await tasks.add(run.files, task);
        }
      }
    } finally {
      await tasks.done();
    }
    return count;
  }

  /** A listing can miss a name that is replaced meanwhile. Where case is ignored, a lookup proves nothing, and the listing decides. */
  async #isStillExtra(source: Directory, { name, type }: Removal): Promise<boolean> {
    const stat = await fromSource(source.lookup(name));
    if (stat === null || (typeOf(stat) === FileType.DIRECTORY) !== (type === FileType.DIRECTORY)) return true;
    if (!this.#ignoresCase.has(source)) this.#ignoresCase.set(source, fromSource(ignoresCase(source)));
    return (await this.#ignoresCase.get(source)) === true;
  }

  async #replace(directory: Directory, old: Removal & Required<Pick<Removal, "replacement">>, path: Name): Promise<void> {
    const { partial, name } = old.replacement;
    const { options, filter } = this.#run;
    if (this.#purpose === "abandon") return await discardEntry(this.#run, directory, partial);
    if (options.dryRun !== true && (await directory.lookup(partial)) === null) {
      const current = await directory.lookup(name);
      // An equal run was faster.
      if (current !== null && typeOf(current) !== old.type) return;
      throw new EntryError("destination", "another process has deleted its new copy; run the command again");
    }
    if (!(await this.#remove(directory, old, path, options.deletes === true && filter.selects(path, true))))
      throw new EntryError("destination", "a directory has this name, and some of its entries cannot be deleted or are excluded");
    if (this.#purpose === "delete") await directory.rename(partial, name);
  }

  /** Deletes an entry, and returns whether it is gone. `isRecursive` is false for a directory that only makes way if it is empty. */
  async #remove(directory: Directory, entry: ListedName, path: Name, isRecursive = true): Promise<boolean> {
    const run = this.#run;
    if (entry.type === FileType.DIRECTORY) {
      using inner = await directory
        .openDirectory(entry.name)
        .catch((error) => (GONE_ERRNOS.includes(errnoOf(error)) ? null : Promise.reject(error)));
      if (inner === null) return true;
      if (run.staysOutOf(inner, path)) return false;
      await run.guard.enter("destination", inner);
      if (inner.traits.isMountPoint) throw new EntryError("destination", "a mount point cannot be deleted; unmount or exclude it");
      if (!(await (isRecursive ? this.#removeEntries(inner, path) : isEmpty(inner)))) return false;
    }
    if (!(await this.#unlink(directory, entry))) return true;
    this.#count++;
    if (this.#purpose !== "check") await run.note({ action: "delete", path, type: entry.type, bytes: 0 });
    return true;
  }

  /** Deletes a directory's entries, and returns whether none is left. */
  async #removeEntries(directory: Directory, path: Name): Promise<boolean> {
    let gone = 0;
    const count = await this.#forEach(directory.list(), path, async (entry, child) => {
      const isPartial = keyOfPartial(entry.name) !== null;
      if (isPartial && this.#purpose === "delete") await discardEntry(this.#run, directory, entry.name);
      if (
        isPartial ||
        (this.#run.filter.selects(child, entry.type === FileType.DIRECTORY) && (await this.#remove(directory, entry, child)))
      )
        gone++;
    });
    return gone === count;
  }

  /** Deletes an entry. Returns false if it was gone already. */
  async #unlink(directory: Directory, { name, type }: ListedName): Promise<boolean> {
    if (this.#purpose !== "delete") return true;
    return await ignoring(GONE_ERRNOS, type === FileType.DIRECTORY ? directory.rmdir(name) : directory.unlink(name));
  }
}
