/** The last remedy for a full destination: deletes the files that the copy would replace, but only if the copy then fits. */
import { Errno } from "#client/fs/posix/errno.ts";
import { pollUntil } from "#common/async/poll.ts";
import type { Space } from "./quotas.ts";
import type { Run } from "./run.ts";
import { PathScope } from "./scope.ts";
import { type OldVersion, planSpace, type SpacePlan } from "./space-plan.ts";
import { type Directory, ignoring, SERVER_FREEING_DELAY_MS, typeOf } from "./tree.ts";
import { type Pair, walk } from "./walk.ts";

const MEASURES: readonly (keyof Space)[] = ["bytes", "inodes"];
/** A deletion frees a file's records even if its content stays, and other users take some space meanwhile. */
const FREED_MIN_PART = 1 / 2;
const POLL_MS = 100;

/** The measures in which the new versions do not fit next to the old ones. */
function shortagesOf({ needed, capacity }: SpacePlan): (keyof Space)[] {
  return MEASURES.filter((measure) => needed[measure] > Math.max(0, capacity.free[measure]));
}

/** How much the result exceeds the free space; null: it fits. */
function excessOf(plan: SpacePlan): string | null {
  for (const measure of shortagesOf(plan)) {
    const gain = plan.oldVersions.values().reduce((sum, old) => sum + old.gain[measure], 0);
    const excess = plan.needed[measure] - gain - plan.capacity.free[measure];
    if (excess > 0) return `${excess} more ${measure}`;
  }
  return null;
}

function usefulOf(plan: SpacePlan): OldVersion[] {
  const shortages = shortagesOf(plan);
  return [...plan.oldVersions.values()].filter(({ gain }) => shortages.some((measure) => gain[measure] > 0));
}

function withoutFreeSpace(plan: SpacePlan): SpacePlan {
  return { ...plan, capacity: { ...plan.capacity, free: { bytes: 0, inodes: 0 } } };
}

/**
 * Deletes the old versions of the files that a copy replaces. Its methods return false if a failure of the run has prevented the deletion.
 * They throw as walk.
 */
export class OldVersions {
  readonly #run: Run;
  readonly #source: Directory;
  readonly #destination: Directory;

  constructor(run: Run, source: Directory, destination: Directory) {
    this.#run = run;
    this.#source = source;
    this.#destination = destination;
  }

  /** Whether the rest of the copy seems to fit next to the old versions. */
  async mayStay(): Promise<boolean> {
    const plans = await planSpace(this.#run, this.#source, this.#destination, this.#run.options.shard);
    return this.#run.counts.failures === 0 && plans.every((plan) => shortagesOf(plan).length === 0);
  }

  /** Deletes all old versions, for a caller that has measured the space itself. */
  async deleteAll(): Promise<boolean> {
    const plans = await planSpace(this.#run, this.#source, this.#destination, this.#run.options.shard);
    const all = plans.flatMap(({ oldVersions }) => [...oldVersions.values()]);
    if (!this.#mayDelete(all)) return false;
    await this.#delete(all);
    return true;
  }

  async deleteIfResultFits(): Promise<boolean> {
    const run = this.#run;
    const measured = await planSpace(run, this.#source, this.#destination, run.options.shard);
    // The other shards count on the same free space.
    const ofAllShards = run.shard.isWhole ? [] : await planSpace(run, this.#source, this.#destination, undefined);
    // statfs(2) does not show a user's quota. Under such a limit, only a result that does not grow is sure to fit.
    const isLimitHidden = [...measured, ...ofAllShards].every((plan) => shortagesOf(plan).length === 0);
    const plans = isLimitHidden ? measured.map(withoutFreeSpace) : measured;
    const [excess] = [...plans, ...ofAllShards].flatMap((plan) => excessOf(plan) ?? []);
    if (excess !== undefined) return this.#refuse(`the result needs about ${excess}, so changed files keep their old versions`);
    const useful = plans.flatMap(usefulOf);
    if (!this.#mayDelete(useful)) return false;
    for (const plan of measured) if (shortagesOf(plan).includes("bytes") && !(await this.#deleteLargest(plan))) return false;
    await this.#delete(useful);
    return true;
  }

  /** Tests that a deletion frees space. A tree cannot see every snapshot, trash or clone that keeps a file's blocks. */
  async #deleteLargest(plan: SpacePlan): Promise<boolean> {
    const { tree } = this.#destination;
    const [largest, next] = usefulOf(plan).sort((a, b) => b.gain.bytes - a.gain.bytes);
    if (largest === undefined || next === undefined) return true;
    const before = await tree.freeBytes(plan.device);
    await this.#delete([largest]);
    const isFreed = async (): Promise<boolean> => {
      this.#run.stop.throwIfAborted();
      return (await tree.freeBytes(plan.device)) >= before + largest.gain.bytes * FREED_MIN_PART;
    };
    // Btrfs, XFS and ZFS free blocks in the background too.
    if (await pollUntil(isFreed, { everyMs: POLL_MS, timeoutMs: Math.max(await tree.freeingDelayMs(), SERVER_FREEING_DELAY_MS) }))
      return true;
    const message = "deleting its old version has freed no space, so the others stay; a snapshot, trash or copy may hold their data";
    return this.#refuse(message, largest.paths[0]);
  }

  #mayDelete(versions: readonly OldVersion[]): boolean {
    const excess = this.#run.excessDeletions(versions.reduce((sum, { paths }) => sum + paths.length, 0));
    if (excess === null) return this.#run.counts.failures === 0;
    return this.#refuse(`${excess}, with the old versions of changed files; raise the limit`);
  }

  #refuse(message: string, path = ""): false {
    this.#run.fail({ path, side: "destination", message });
    return false;
  }

  async #delete(versions: readonly OldVersion[]): Promise<void> {
    const run = this.#run;
    const scope = new PathScope();
    for (const { paths } of versions) for (const path of paths) scope.addEntry(path);
    const work = async ({ destination, name, path }: Pair): Promise<void> => {
      const old = await destination?.lookup(name);
      if (destination !== null && old != null && (await ignoring([Errno.ENOENT, Errno.EISDIR], destination.unlink(name))))
        await run.note({ action: "delete", path, type: typeOf(old), bytes: 0 });
    };
    await walk(run, this.#source, this.#destination, { kind: "entries", mode: "plan", scope, work });
    await this.#destination.tree.sync();
  }
}
