/** Gets a copy into a destination that has space for the result, but not for old and new entries together. */

import { MIB } from "#common/protocol/limits.ts";
import { deleteRemovals } from "./deletion.ts";
import { isFull } from "./failures.ts";
import { discardUseless } from "./leftovers.ts";
import { OldVersions } from "./old-versions.ts";
import { Removals } from "./removals.ts";
import type { Run } from "./run.ts";
import type { Directory, Tree } from "./tree.ts";
import { walk } from "./walk.ts";

const POLL_MS = 500;
/** The free space also varies a little without deletions, as when credit is returned. */
const GAIN_MIN_BYTES = MIB;
/** Once space is being freed, a pause of this part of the tree's delay means that all of it is. */
const QUIET_PART = 1 / 4;
/** Other users' deletions could prolong the wait for ever. */
const WAIT_MAX_MS = 120_000;

/** Deletes what the source lacks, before anything is copied. Returns false if a failure has prevented that. */
export async function deleteExtras(run: Run, source: Directory, destination: Directory): Promise<boolean> {
  run.removals = new Removals();
  await walk(run, source, destination, { kind: "extras", mode: "plan", scope: run.shard });
  return await deleteRemovals(run, source, destination);
}

/** Repeats `copy` while the destination is full and a remedy is left. @throws its last error */
export async function copyWithinSpace(run: Run, source: Directory, destination: Directory, copy: () => Promise<void>): Promise<void> {
  const steps = remedies(run, source, destination);
  for (;;) {
    [run.removals, run.interruptedFiles] = [new Removals(), 0];
    try {
      return await copy();
    } catch (error) {
      if (!isFull(error)) throw error;
      run.resume();
      if ((await steps.next()).done === true) throw error;
    }
  }
}

/** Yields for each further attempt. The harmless remedies come first. */
async function* remedies(run: Run, source: Directory, destination: Directory): AsyncGenerator<void> {
  const { deletesBefore, mayDeleteBefore } = run.options;
  const discarded = await discardUseless(run, source, destination);
  if (discarded > 0) {
    yield;
    await discardUseless(run, source, destination);
  }
  yield* lastAttempts(run, destination.tree, discarded + run.counts.deleted > 0);
  if (run.counts.failures > 0) return;
  const oldVersions = new OldVersions(run, source, destination);
  if (deletesBefore === true) {
    // The space of the last attempt's partial file must be free before it is measured.
    await destination.tree.sync();
    // The last attempt may also have freed space after it was refused, as when a hard link replaced a file.
    if (await oldVersions.mayStay()) {
      yield;
      await destination.tree.sync();
    }
    if (run.counts.failures > 0 || !(await oldVersions.deleteIfResultFits())) return;
  } else {
    if (mayDeleteBefore === undefined) return;
    // The caller measures the free space, so no partial entry may hold any.
    run.removals = new Removals();
    await discardUseless(run, null, destination);
    await destination.tree.sync();
    if (!(await mayDeleteBefore()) || !(await deleteExtras(run, source, destination)) || !(await oldVersions.deleteAll())) return;
  }
  await discardUseless(run, source, destination);
  yield;
  yield* lastAttempts(run, destination.tree, true);
}

async function* lastAttempts(run: Run, tree: Tree, hasDeleted: boolean): AsyncGenerator<void> {
  if (hasDeleted && (await gainsSpace(run, tree))) yield;
  run.createsOneByOne = true;
  yield;
  run.createsOneByOne = false;
}

/** Waits until the space of the deleted files is free. */
async function gainsSpace(run: Run, tree: Tree): Promise<boolean> {
  const [startMs, delayMs, before] = [performance.now(), await tree.freeingDelayMs(), await tree.freeBytes()];
  let most = before;
  for (let endMs = startMs + delayMs; performance.now() < Math.min(endMs, startMs + WAIT_MAX_MS);) {
    await Bun.sleep(POLL_MS);
    run.stop.throwIfAborted();
    const free = await tree.freeBytes();
    if (free > most + GAIN_MIN_BYTES) [most, endMs] = [free, performance.now() + delayMs * QUIET_PART];
  }
  return most > before;
}
