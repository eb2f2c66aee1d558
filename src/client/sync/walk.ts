/**
 * One walk through both trees. A directory gets its attributes when all its entries are done. Each shard does that after its own changes,
 * so the last one leaves the right times.
 *
 * It works on a bounded number of entries, however large a directory is. It deletes none, but adds them to the run's removals.
 */
import { Errno } from "#client/fs/posix/errno.ts";
import type { Name } from "#client/fs/posix/vfs.ts";
import { FileType } from "#client/fs/records/inode-record.ts";
import { type Attributes, copyAttributes, directoryAttributes, hasAttributes } from "./attributes.ts";
import { changedError, EntryError, fromSource } from "./failures.ts";
import { discardOutdated, discardUnchanged, isOwnPartial } from "./leftovers.ts";
import { caseCollisions, ignoresCase, ignoresCaseOfNewFile } from "./letter-case.ts";
import { NameSet } from "./name-set.ts";
import { keyOfPartial } from "./partial-names.ts";
import type { Mode, Run } from "./run.ts";
import { childPath, type Scope } from "./scope.ts";
import { Tasks } from "./slots.ts";
import { selectedEntries } from "./survey.ts";
import { findTarget, type Named, type Target } from "./target.ts";
import { type Directory, ignoring, type ListedName, type Stat, typeOf } from "./tree.ts";

/** An entry of the source that is not a directory. */
export interface Pair extends Named {
  readonly stat: Stat;
}

export interface WalkOptions {
  readonly mode: Mode;
  readonly scope: Scope;
  /**
   * "main" also reports directories, finds the entries to delete, and discards leftovers. "extras" only finds the entries to delete before
   * anything is copied. "entries" does none of that.
   */
  readonly kind: "main" | "extras" | "entries";
  /** The work on each entry that is not a directory. */
  readonly work?: (pair: Pair) => Promise<void>;
}

/** One directory in both trees. */
interface Place extends Pick<Named, "source" | "destination" | "destinationPath" | "path"> {
  readonly isNew: boolean;
  readonly parentIgnoresCase: boolean;
}

/** A destination's directory before the walk has changed it. */
interface Before {
  isEmpty: boolean;
  /** The directory's names, and those that the source has shown so far. null: nothing in it is to be deleted. */
  readonly names: { readonly present: NameSet; readonly wanted: NameSet } | null;
  readonly partials: Map<Name, Stat>;
}

/** @throws the reason of the run's `stop` */
export async function walk(run: Run, source: Directory, destination: Directory | null, options: WalkOptions): Promise<void> {
  const root = { source, destination, path: "", destinationPath: "", isNew: destination === null, parentIgnoresCase: false };
  await run.attempt("", () => new Walk(run, options).directory(root));
  run.stop.throwIfAborted();
}

class Walk {
  readonly #run: Run;
  readonly #options: WalkOptions;

  constructor(run: Run, options: WalkOptions) {
    this.#run = run;
    this.#options = options;
  }

  async directory(place: Place): Promise<void> {
    const run = this.#run;
    const { source, destination, path } = place;
    const { kind, mode } = this.#options;
    const wanted = await directoryAttributes(run.options, source, destination, path);
    const before = await this.#readBefore(place);
    if (kind === "main" && wanted !== null) await this.#noteDirectory(place, wanted, before?.isEmpty ?? true);
    await run.attempt(path, async () => {
      await this.#children(place, before?.names?.wanted);
      if (destination !== null && before?.names != null) await this.#findExtras(destination, path, before.names);
    });
    run.stop.throwIfAborted();
    if (destination === null || mode !== "copy") return;
    run.unfinished.delete(path);
    if (before !== null) await discardUnchanged(run, destination, before.partials);
    const refusal = wanted === null ? null : await copyAttributes(wanted, destination);
    if (refusal !== null && kind === "main") throw refusal;
  }

  async #noteDirectory({ destination, path, isNew }: Place, wanted: Attributes, isEmpty: boolean): Promise<void> {
    const { shard, unfinished } = this.#run;
    const { mode } = this.#options;
    // Other shards may still be working in it.
    if (!shard.takes(path) || (mode === "verify" && !shard.isWhole && !isNew)) return;
    if (!isNew && destination !== null && (await hasAttributes(wanted, destination))) return;
    if (mode === "copy" && unfinished.has(path)) return;
    if (mode === "copy") unfinished.add(path);
    // The caller may just have created the root.
    const action = isNew || (isEmpty && path === "" && mode !== "verify") ? "copy" : "update";
    await this.#run.note({ action, path, type: FileType.DIRECTORY, bytes: 0 }, mode);
  }

  async #readBefore({ source, destination, path, destinationPath, isNew }: Place): Promise<Before | null> {
    const run = this.#run;
    if (isNew || destination === null || this.#options.kind === "entries" || this.#options.mode === "verify") return null;
    const isWaiting = destinationPath !== path;
    if (isWaiting) await discardOutdated(run, source, destination, path);
    const deletes = run.options.deletes === true && !isWaiting && !run.staysOutOf(source, path) && !run.staysOutOf(destination, path);
    const before: Before = {
      isEmpty: true,
      names: deletes ? { present: new NameSet(), wanted: new NameSet() } : null,
      partials: new Map(),
    };
    for await (const page of destination.list()) {
      await run.pause();
      for (const entry of page) {
        before.isEmpty = false;
        if (deletes && this.#mayDelete(path, entry)) before.names?.present.add(this.#keyOf(entry));
        const stat = isOwnPartial(run, path, entry.name) ? await destination.lookup(entry.name) : null;
        if (stat !== null) before.partials.set(entry.name, stat);
      }
    }
    return before;
  }

  #mayDelete(directory: Name, { name, type }: ListedName): boolean {
    const path = childPath(directory, name);
    if (this.#run.options.list?.isOnlyImplied(path) === true) return false;
    return keyOfPartial(name) === null && this.#run.shard.takes(path) && this.#run.selects(path, type === FileType.DIRECTORY);
  }

  /** Before the copy, a file in the place of a directory is an extra too, and the reverse. Later, target.ts deals with these. */
  #keyOf({ name, type }: ListedName): Name {
    return this.#options.kind === "extras" && type === FileType.DIRECTORY ? `${name}/` : name;
  }

  /**
   * Finds the entries to delete, by the listing that was copied. So a source that is emptied later in the run does not take its copies with
   * it.
   */
  async #findExtras(destination: Directory, path: Name, { present, wanted }: NonNullable<Before["names"]>): Promise<void> {
    if (present.isSubsetOf(wanted)) return;
    for await (const page of destination.list()) {
      await this.#run.pause();
      for (const entry of page) {
        const key = this.#keyOf(entry);
        if (present.has(key) && !wanted.has(key) && this.#mayDelete(path, entry)) this.#run.removals.add(path, entry);
      }
    }
  }

  /** A directory that gives no evidence is like its parent, if it has one in the same filesystem. */
  async #ignoresCase({ destination, path, isNew, parentIgnoresCase }: Place): Promise<boolean> {
    if (destination === null || isNew) return parentIgnoresCase;
    const isTop = path === "" ? this.#run.options.only === undefined : destination.traits.isMountPoint;
    const mayCreate = isTop && this.#options.mode === "copy";
    return (await ignoresCase(destination)) ?? (mayCreate ? await ignoresCaseOfNewFile(destination, path) : parentIgnoresCase);
  }

  async #children(place: Place, wanted: NameSet | undefined): Promise<void> {
    const run = this.#run;
    const { source, destination, destinationPath } = place;
    const { scope, work } = this.#options;
    const isBlind = await this.#ignoresCase(place);
    const collisions = isBlind ? await caseCollisions(selectedEntries(run, source, place.path), destination) : null;
    const tasks = new Tasks();
    try {
      for await (const page of selectedEntries(run, source, place.path)) {
        for (const entry of page) {
          await run.pause();
          wanted?.add(this.#keyOf(entry));
          const { name, type } = entry;
          const path = childPath(place.path, name);
          const named = { source, destination, destinationPath, name, path, otherCase: collisions?.get(name) };
          if (type === FileType.DIRECTORY) {
            if (scope.visits(path))
              await tasks.addOrRun(run.directories, () => run.attempt(path, () => this.#subdirectory(named, isBlind)));
          } else if (work !== undefined && scope.takes(path)) {
            await tasks.add(run.files, () => run.attempt(path, () => withStat(named).then(work)));
          }
        }
      }
    } finally {
      await tasks.done();
    }
  }

  async #subdirectory(named: Named, parentIgnoresCase: boolean): Promise<void> {
    const run = this.#run;
    const { mode, kind } = this.#options;
    const { destination: parent, name, path } = named;
    using source = await fromSource(named.source.openDirectory(name));
    if (!run.staysOutOf(source, path) || run.options.list?.needsDirectory(path) === true) await run.guard.enter("source", source);
    const { target, existing } = await (kind === "extras" ? remainingDirectory(named) : findTarget(run, mode, named, true));
    const creates = existing === null && mode === "copy" && parent !== null;
    // Other shards do the same at the same time.
    const isNew = creates ? await ignoring([Errno.EEXIST], parent.mkdir(target)) : existing === null;
    using destination = parent === null || (existing === null && !creates) ? null : await parent.openDirectory(target);
    if (destination !== null && !isNew) await run.guard.enter("destination", destination);
    await this.directory({
      source,
      destination,
      path,
      destinationPath: childPath(named.destinationPath, target),
      isNew,
      parentIgnoresCase,
    });
  }
}

async function withStat(named: Named): Promise<Pair> {
  const stat = await fromSource(named.source.lookup(named.name));
  if (stat === null) throw new EntryError("source", "it vanished while it was read");
  if (typeOf(stat) === FileType.DIRECTORY) throw changedError();
  return { ...named, stat };
}

/** The destination's directory of this name, unless it is itself an extra. */
async function remainingDirectory({ destination, name, otherCase }: Named): Promise<Target> {
  const stat = otherCase === undefined ? await destination?.lookup(name) : null;
  return { target: name, existing: stat != null && typeOf(stat) === FileType.DIRECTORY ? stat : null };
}
