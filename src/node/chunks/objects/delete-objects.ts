/** Deletes several objects: with one request if the store has such a request, and otherwise with concurrent single ones. */
import { batchesOf } from "../../../batches.ts";
import type { MaybePromise } from "../../../maybe-promise.ts";
import { BATCH_CHUNKS_MAX } from "../chunk-store.ts";
import type { ObjectDirectory } from "./object-directory.ts";

/** Deletions in flight. In a cluster, a failover or an outage renames that many chunks, and each new name stays in etcd. */
const BATCHED_DELETIONS_AT_ONCE = 1_000;
/** The same where each is a request. More would wait for a slot (store-slots.ts), and uploads of their chunks with them. */
const SINGLE_DELETIONS_AT_ONCE = 32;

export interface ObjectDeletions {
  readonly deleted: Set<string>;
  /** Objects, deleted or not, for which an attempt may still execute. */
  readonly unsettled: Set<string>;
  readonly failures: unknown[];
  /** Whether the store has deleted objects with one request; null if it was not asked to. */
  isBatched: boolean | null;
}

type IsObjectWanted = (name: string) => MaybePromise<boolean>;
type Deleter = Pick<ObjectDirectory, "delete" | "deleteBatch">;

/** `isWanted` is asked for each object just before each attempt. An object that it refuses once is left alone. Never rejects. */
async function deleteObjects(objects: Deleter, names: readonly string[], isWanted: IsObjectWanted): Promise<ObjectDeletions> {
  const result: ObjectDeletions = { deleted: new Set(), unsettled: new Set(), failures: [], isBatched: null };
  const left = await deleteTogether(objects, names, isWanted, result);
  // A single request has the retries and the error message that an object's error within a batch lacks.
  await Promise.all(left.map((name) => deleteSingly(objects, name, isWanted, result)));
  return result;
}

/** Deletes objects that nothing can need again, or returns early on `stop`. @throws NodeError */
export async function discardObjects(objects: Deleter, names: readonly string[], stop?: AbortSignal): Promise<void> {
  // The first batch shows whether the store has a request for it.
  for (let at = 0, count = BATCH_CHUNKS_MAX; at < names.length && stop?.aborted !== true; ) {
    const batches = [...batchesOf(names.slice(at, at + count), BATCH_CHUNKS_MAX)];
    const results = await Promise.all(batches.map((batch) => deleteObjects(objects, batch, () => true)));
    for (const { failures } of results) if (failures.length > 0) throw failures[0];
    at += count;
    count = results.some(({ isBatched }) => isBatched) ? BATCHED_DELETIONS_AT_ONCE : SINGLE_DELETIONS_AT_ONCE;
  }
}

/** @returns the objects that remain to be deleted */
async function deleteTogether(
  objects: Deleter,
  names: readonly string[],
  isWanted: IsObjectWanted,
  result: ObjectDeletions,
): Promise<readonly string[]> {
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
    result.isBatched = deleted.size > 0;
    for (const name of deleted) result.deleted.add(name);
    if (!isOver) for (const name of names) result.unsettled.add(name);
    return wanted.filter((name) => !deleted.has(name));
  } catch (error) {
    if (isSent) for (const name of names) result.unsettled.add(name);
    if (wanted.length < names.length) return await deleteTogether(objects, wanted, isWanted, result);
    result.failures.push(error);
    return [];
  }
}

async function deleteSingly(objects: Deleter, name: string, isWanted: IsObjectWanted, result: ObjectDeletions): Promise<void> {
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
