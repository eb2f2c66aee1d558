/** Keeps a replica's database current, by applying the entries that the tenant's owner appends to the shared log. */
import type { DeltaLog } from "../journal/delta-log.ts";
import type { ShardTransaction } from "./transaction.ts";

/** Approximate limit of entries applied in one step: about 50 ms, during which the etcd lease cannot be renewed. */
export const FOLLOW_MAX = 1_024;
/** Age after which a replica forgets loose chunks, and how many at a time. The owner deletes them, and a sweep finds any it missed. */
const FOLLOWED_LOOSE_MS = 3_600_000;
const FOLLOWED_LOOSE_MAX = 256;

/** Applies the next batch of entries. @returns their number @throws with the transaction in need of a rebuild */
export function followLog(transaction: ShardTransaction, log: DeltaLog): number {
  transaction.checkReadable();
  transaction.checkWritable();
  const entries = log.entriesAfter(transaction.lastSeq, FOLLOW_MAX);
  if (entries.length === 0) return 0;
  transaction.begin();
  for (const entry of entries) transaction.replay(entry);
  const { sql } = transaction;
  for (const { id } of sql.looseRefs.all(Date.now() - FOLLOWED_LOOSE_MS, FOLLOWED_LOOSE_MAX)) sql.forgetRef.run(id);
  return entries.length;
}
