/**
 * Makes one tree a copy of another, and is the entry to src/client/sync. `kiseki sync` and the restore of a snapshot use it.
 *
 *   tree.ts                            the interface of a tree; local-tree.ts and vfs-tree.ts implement it
 *   local-calls.ts, local-threads.ts   the system calls of a local tree, and the Workers for slow ones
 *   location.ts, open-locations.ts     kiseki://NAMESPACE[@SNAPSHOT]/PATH
 *   endpoints.ts, sync-endpoints.ts    the two arguments of the command, and its refusals
 *   wrong-destination.ts               the refusal to delete in a directory that is no copy of the source
 *   overlap.ts, local-position.ts      the identities that keep source and destination apart
 *   walk.ts, letter-case.ts            directories
 *   entries.ts, target.ts              what any other entry needs, and under which name
 *   new-entry.ts, content.ts           its copy, under a name from partial-names.ts
 *   hard-links.ts, linking.ts          its further names
 *   attributes.ts                      owners, modes, times and extended attributes
 *   removals.ts, deletion.ts           the entries that the source lacks
 *   leftovers.ts, free-space.ts        partial entries of earlier runs, and a full destination
 *   old-versions.ts, space-plan.ts     the files that make way in it; namespace-capacity.ts measures a namespace
 *   filter.ts, file-list.ts, scope.ts  the entries that the options and the shard select; survey.ts lists them
 *   run.ts, failures.ts, slots.ts      counts, failures and limits
 *   restore.ts, restore-space.ts       the restore of a snapshot
 *
 * It keeps no state outside the destination. A run copies, makes the copy durable, verifies it, and only then deletes, if nothing has failed.
 *
 * One process works on 256 files at once, with up to 32 calls in flight on a network filesystem such as Lustre.
 */
import { deleteRemovals } from "./deletion.ts";
import { Entries } from "./entries.ts";
import { copyWithinSpace, deleteExtras } from "./free-space.ts";
import { Run, type SyncCounts, type SyncOptions, type SyncProgress } from "./run.ts";
import { countTotals } from "./survey.ts";
import type { Directory } from "./tree.ts";

const PROGRESS_INTERVAL_MS = 250;

export interface SyncResult extends Readonly<SyncCounts> {
  /** Nothing was deleted, because of failures. */
  readonly skippedDeletion: boolean;
}

/**
 * Resolves when the destination is durable. Entries that fail are reported to `onFailure`, and the rest is copied. `destination` may be null
 * in a dry run.
 * @throws the reason of `stop`, or an error after which no entry can succeed, such as EDQUOT
 */
export async function syncTrees(source: Directory, destination: Directory | null, options: SyncOptions = {}): Promise<SyncResult> {
  const run = new Run(options);
  const { counts } = run;
  await run.guard.addTop("source", source);
  if (destination !== null) await run.guard.addTop("destination", destination);
  await using progress = new Progress(run, source);
  if (options.dryRun === true || destination === null) await new Entries(run, "plan", destination).walkShard(source);
  else await copy(run, source, destination);
  const { files, bytes } = counts;
  if (options.verifies === true && options.dryRun !== true && destination !== null && counts.failures === 0) {
    progress.beginVerification();
    await destination.tree.dropCaches();
    await new Entries(run, "verify", destination).walkShard(source);
  }
  const wouldDelete = options.deletes === true || !run.removals.isEmpty;
  const isPrevented = destination !== null && !(await deleteRemovals(run, source, destination));
  return { ...counts, files, bytes, skippedDeletion: wouldDelete && isPrevented && counts.deleted === 0 };
}

async function copy(run: Run, source: Directory, destination: Directory): Promise<void> {
  if (run.options.deletesBefore === true) await deleteExtras(run, source, destination);
  await copyWithinSpace(run, source, destination, async () => {
    await new Entries(run, "copy", destination).walkShard(source);
    await destination.tree.sync();
  });
}

/** Calls `onProgress` periodically. A run that outlasts the first call also counts the totals. */
class Progress implements AsyncDisposable {
  readonly #run: Run;
  readonly #timer: Timer | undefined;
  #counting: Promise<void> | null = null;
  #total: SyncProgress["total"] = null;
  #isVerifying = false;
  #isOver = false;

  constructor(run: Run, source: Directory) {
    this.#run = run;
    const { onProgress } = run.options;
    if (onProgress === undefined) return;
    this.#timer = setInterval(() => {
      this.#counting ??= countTotals(run, source, () => this.#isOver || this.#isVerifying).then((total) => {
        if (!this.#isVerifying) this.#total = total;
      });
      onProgress({ ...run.counts, total: this.#total, isVerifying: this.#isVerifying });
    }, PROGRESS_INTERVAL_MS);
  }

  beginVerification(): void {
    const { counts } = this.#run;
    this.#isVerifying = true;
    this.#total = { files: counts.files, bytes: counts.bytes };
    [counts.files, counts.bytes] = [0, 0];
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#isOver = true;
    clearInterval(this.#timer);
    await this.#counting;
  }
}
