/** Creates the further names of a file in the destination. */
import { Errno } from "#client/fs/posix/errno.ts";
import type { Name } from "#client/fs/posix/vfs.ts";
import { despiteRaces, EntryError } from "./failures.ts";
import { HardLinks, type LinkGroup } from "./hard-links.ts";
import { type Entry, publish } from "./new-entry.ts";
import { uniqueName } from "./partial-names.ts";
import type { Run } from "./run.ts";
import { childPath, type PathScope } from "./scope.ts";
import { findTarget } from "./target.ts";
import { type Directory, ignoring } from "./tree.ts";
import { type Pair, walk } from "./walk.ts";

/** Two runs can undo each other's repair. A random pause before each further round makes that unlikely to recur. */
const ROUNDS_MAX = 10;
const PAUSE_MAX_MS = 100;

/** Links an entry to the group's first name. `root` is the destination's root. */
export async function linkTo(group: LinkGroup, root: Directory, entry: Pick<Entry, "destination" | "target" | "path">): Promise<void> {
  const { destination, path } = entry;
  const names = group.first?.path.split("/") ?? [];
  const firstName = names.pop() as Name;
  using opened = new DisposableStack();
  let directory = root;
  for (const name of names) directory = opened.use(await directory.openDirectory(name));
  const partial = uniqueName(path);
  group.isChanged = true;
  await publish(entry, partial, () => destination.link(partial, directory, firstName));
  // If a concurrent run has just created the same link, the rename has done nothing.
  if ((await destination.lookup(partial)) !== null) await ignoring([Errno.ENOENT], destination.discard(partial));
}

/**
 * Concurrent runs each create their own inode for a file, and can leave some names with each. So every run checks the names that it has
 * changed, until a round changes none. The run with the last change then sees the final state.
 */
export async function rejoinLinks(run: Run, source: Directory, root: Directory, changed: PathScope): Promise<void> {
  if (!root.tree.hasTrueIds) return;
  for (let scope = changed, round = 1; !scope.isEmpty && run.counts.failures === 0; round++) {
    if (round > 1) await Bun.sleep(Math.random() * PAUSE_MAX_MS);
    const links = new HardLinks();
    const rejoin = async (pair: Pair, group: LinkGroup): Promise<void> => {
      const { destination, destinationPath, path } = pair;
      const { target, existing } = await findTarget(run, "copy", pair, false);
      if (existing !== null) group.first ??= { path: childPath(destinationPath, target), id: existing.id };
      if (existing !== null && existing.id === group.first?.id) return;
      if (destination === null || group.first === null || round === ROUNDS_MAX)
        throw new EntryError("destination", "another process keeps changing this hard link; run the command again");
      await linkTo(group, root, { destination, target, path });
    };
    const work = (pair: Pair): Promise<void> => links.inTurn(pair.path, pair.stat, (group) => despiteRaces(() => rejoin(pair, group)));
    await walk(run, source, root, { kind: "entries", mode: "copy", scope, work });
    scope = links.changed;
  }
}
