/** Deletes several objects: with one request if the store has such a request, and otherwise with concurrent single ones. */
import { batchesOf } from "../../../batches.ts";
import type { MaybePromise } from "../../../maybe-promise.ts";
import type { Deletions } from "../chunk-locks.ts";
import { BATCH_CHUNKS_MAX } from "../chunk-store.ts";
import type { ObjectDirectory } from "./object-directory.ts";

/** Deletions in flight. In a cluster, a failover or an outage renames that many chunks, and each new name stays in etcd. */
const BATCHED_DELETIONS_AT_ONCE = 1_000;
/** The same where each is a request. More would wait for a slot (store-slots.ts), and uploads of their chunks with them. */
const SINGLE_DELETIONS_AT_ONCE = 32;
/** The same after a pause or a failure, until the store has confirmed a deletion. An outage then renames only these. */
const FIRST_DELETIONS = 16;
const PAUSE_MS = 5_000;

/** Chooses the number of deletions in flight from the store's last responses. */
export class DeletionPace {
  hasFailed = false;
  /** The store has deleted objects of its last batch with one request. */
  isBatched = false;
  #confirmedMs = Number.NEGATIVE_INFINITY;

  get atOnce(): number {
    if (this.hasFailed || performance.now() - this.#confirmedMs > PAUSE_MS) return FIRST_DELETIONS;
    return this.isBatched ? BATCHED_DELETIONS_AT_ONCE : SINGLE_DELETIONS_AT_ONCE;
  }

  ended({ deleted, unsettled, failures }: Deletions): void {
    if (unsettled.size > 0 || failures.length > 0) this.hasFailed = true;
    else if (deleted.size > 0) [this.hasFailed, this.#confirmedMs] = [false, performance.now()];
  }
}

type IsObjectWanted = (name: string) => MaybePromise<boolean>;
type Deleter = Pick<ObjectDirectory, "delete" | "deleteBatch">;

interface Job {
  readonly objects: Deleter;
  readonly isWanted: IsObjectWanted;
  readonly pace: DeletionPace;
  readonly result: Deletions;
}

/** `isWanted` is asked for each object just before each attempt. An object that it refuses once is left alone. Never rejects. */
export async function deleteObjects(
  objects: Deleter,
  names: readonly string[],
  isWanted: IsObjectWanted,
  pace: DeletionPace,
): Promise<Deletions> {
  const job: Job = { objects, isWanted, pace, result: { deleted: new Set(), unsettled: new Set(), failures: [] } };
  const left = await deleteTogether(job, names);
  // A single request has the retries and the error message that an object's error within a batch lacks.
  await Promise.all(left.map((name) => deleteSingly(job, name)));
  pace.ended(job.result);
  return job.result;
}

/** Deletes objects that nothing can need again, or returns early on `stop`. @throws NodeError */
export async function discardObjects(objects: Deleter, names: readonly string[], pace: DeletionPace, stop?: AbortSignal): Promise<void> {
  for (let at = 0; at < names.length && stop?.aborted !== true; ) {
    const wave = names.slice(at, at + pace.atOnce);
    const results = await Promise.all(
      [...batchesOf(wave, BATCH_CHUNKS_MAX)].map((batch) => deleteObjects(objects, batch, () => true, pace)),
    );
    for (const { failures } of results) if (failures.length > 0) throw failures[0];
    at += wave.length;
  }
}

/** @returns the objects that remain to be deleted */
async function deleteTogether(job: Job, names: readonly string[]): Promise<readonly string[]> {
  const { objects, isWanted, pace, result } = job;
  if (names.length < 2) return names;
  let wanted = names;
  let isSent = false;
  const areAllWanted = async (): Promise<boolean> => {
    const verdicts = await Promise.all(names.map(isWanted));
    wanted = names.filter((_, i) => verdicts[i]);
    isSent ||= wanted.length === names.length;
    return wanted.length === names.length;
  };
  try {
    const { deleted, isOver } = await objects.deleteBatch(names, areAllWanted);
    pace.isBatched = deleted.size > 0;
    for (const name of deleted) result.deleted.add(name);
    if (!isOver) for (const name of names) result.unsettled.add(name);
    return wanted.filter((name) => !deleted.has(name));
  } catch (error) {
    if (isSent) for (const name of names) result.unsettled.add(name);
    if (wanted.length < names.length) return await deleteTogether(job, wanted);
    result.failures.push(error);
    return [];
  }
}

async function deleteSingly({ objects, isWanted, result }: Job, name: string): Promise<void> {
  let isKept = false;
  let isSent = false;
  const isStillWanted = async (): Promise<boolean> => {
    isKept = !(await isWanted(name));
    isSent ||= !isKept;
    return !isKept;
  };
  try {
    if (!(await objects.delete(name, isStillWanted))) result.unsettled.add(name);
    result.deleted.add(name);
  } catch (error) {
    if (isSent) result.unsettled.add(name);
    if (!isKept) result.failures.push(error);
  }
}
