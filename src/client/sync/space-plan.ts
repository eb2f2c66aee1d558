/** Measures the space that the rest of a copy needs, and finds the old versions of files that could make way for it. */
import { Errno } from "#client/fs/posix/errno.ts";
import type { Name } from "#client/fs/posix/vfs.ts";
import { FileType } from "#client/fs/records/inode-record.ts";
import { contentBytes, PART_BYTES } from "./content.ts";
import { Entries } from "./entries.ts";
import { fromSource, isUnreadable } from "./failures.ts";
import { resumableName } from "./partial-names.ts";
import type { Space } from "./quotas.ts";
import { Run, type SyncChange } from "./run.ts";
import { parentPath, type Shard } from "./scope.ts";
import { type Capacity, type Directory, errnoOf, STAT_BLOCK_BYTES, typeOf } from "./tree.ts";
import type { Pair } from "./walk.ts";

export interface OldVersion {
  /** The old file's names that the copy replaces. */
  readonly paths: Name[];
  /** The space that deleting the file frees: nothing while another name keeps it. */
  gain: Space;
}

/** The space that a copy needs in one filesystem of the destination. */
export interface SpacePlan {
  readonly device: string;
  readonly capacity: Capacity;
  readonly needed: Space;
  /** The files that the copy replaces, by Stat.id. */
  readonly oldVersions: Map<string, OldVersion>;
}

/** Changes nothing. A new version that cannot be opened is a failure of `run`. @throws as walk */
export async function planSpace(run: Run, source: Directory, root: Directory, shard: Shard | undefined): Promise<SpacePlan[]> {
  const plans = new Map<string, Promise<SpacePlan>>();
  const planOf = (device: string): Promise<SpacePlan> =>
    plans.getOrInsertComputed(device, async () => {
      const capacity = await root.tree.capacity(device, source.tree);
      return { device, capacity, needed: { bytes: 0, inodes: 0 }, oldVersions: new Map() };
    });
  const addDirectory = async ({ action, path }: SyncChange): Promise<void> => {
    if (action !== "copy" || path === "") return;
    const { needed, capacity } = await planOf(await deviceAbove(root, path));
    needed.inodes++;
    needed.bytes += capacity.costOf(1);
  };
  const addEntry = async ({ action }: SyncChange, pair: Pair): Promise<void> => {
    if (action === "update") return;
    const plan = await planOf(pair.destination?.traits.device ?? (await deviceAbove(root, pair.path)));
    if (action === "copy") await addNewVersion(plan, pair);
    await addOldVersion(plan, pair);
  };
  const dry = new Run({ ...run.options, shard, dryRun: true, onChange: addDirectory, onFailure: (failure) => run.fail(failure) });
  await dry.guard.addTop("source", source);
  await dry.guard.addTop("destination", root);
  await new Entries(dry, "plan", root, addEntry).walkShard(source);
  if (shard === run.options.shard) run.linkTargets = dry.linkTargets;
  return await Promise.all(plans.values());
}

/** The device of the nearest directory that exists. */
async function deviceAbove(root: Directory, path: Name): Promise<string> {
  using opened = new DisposableStack();
  let directory = root;
  try {
    for (const name of parentPath(path).split("/").filter(Boolean)) directory = opened.use(await directory.openDirectory(name));
  } catch (error) {
    if (errnoOf(error) !== Errno.ENOENT && errnoOf(error) !== Errno.ENOTDIR) throw error;
  }
  return directory.traits.device;
}

async function addNewVersion({ needed, capacity }: SpacePlan, { source, destination, name, path, stat }: Pair): Promise<void> {
  using file = typeOf(stat) === FileType.REGULAR ? await fromSource(source.openFile(name)) : null;
  const bytes = file === null ? 0 : await contentBytes(file, stat);
  const partial = stat.size > PART_BYTES ? await destination?.lookup(resumableName(path, stat)) : null;
  needed.bytes += capacity.costOf(Math.max(0, bytes - (partial?.blocks ?? 0) * STAT_BLOCK_BYTES));
  if (partial == null) needed.inodes++;
}

async function addOldVersion({ oldVersions, capacity }: SpacePlan, { destination, name, path }: Pair): Promise<void> {
  const stat = await destination?.lookup(name).catch((error) => (isUnreadable(error) ? null : Promise.reject(error)));
  if (stat == null || typeOf(stat) === FileType.DIRECTORY) return;
  const old = oldVersions.getOrInsert(stat.id, { paths: [], gain: { bytes: 0, inodes: 0 } });
  if (old.paths.push(path) === stat.nlink) old.gain = capacity.gainOf(stat);
}
