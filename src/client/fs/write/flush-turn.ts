/**
 * Flushes of one file on several mounts take turns, because each replaces the file's attributes record. The turn arrives with the current
 * attributes and regions, so a flush of one delta holds the other mounts off for one round trip.
 */
import { GET_KEYS_MAX } from "#common/protocol/limits.ts";
import type { Inode } from "../inodes/inode.ts";
import type { NamespaceCache } from "../inodes/namespace.ts";
import { REGIONS_PER_RESPONSE } from "../read/regions.ts";
import type { ConflictRetry } from "../shard/write-queue.ts";

/** Whether a flush of these regions skips its optimistic attempt: that is bound to conflict, or a conflict would waste many fetches. */
export function needsTurnFirst(namespace: NamespaceCache, inode: Inode, regions: readonly number[]): boolean {
  if (!namespace.isConnected || namespace.shard.buffers(inode.number) || namespace.isStaged(inode)) return false;
  // An append has had the whole file to itself.
  const isAlone = namespace.order.isPosix && inode.content.appendedFrom !== null && !namespace.order.isInDoubt(inode);
  return (
    (!isAlone && (inode.isStale || (inode.isShared && inode.isLeaseRefused))) ||
    regions.filter((region) => !inode.content.isRegionKnown(region)).length > REGIONS_PER_RESPONSE
  );
}

/** Waits for the turn, and caches the current inode. The caller loads those of the regions that did not come with it. @throws FsError */
export async function takeTurn(namespace: NamespaceCache, inode: Inode, regions: readonly number[], retry: ConflictRetry): Promise<void> {
  const { shard } = namespace;
  const { number, fileId, type } = inode;
  await retry.beforeJoin([inode]);
  const file = { number, fileId, type, parent: inode.stored.parent };
  const fetchInTurn = () => namespace.waits.watch("its turn to flush", inode.ino, shard.fetchInTurn(file, regions.slice(0, GET_KEYS_MAX)));
  if (!namespace.isStaged(inode) && namespace.absorbFile(inode, await fetchInTurn())) return;
  await shard.queue.join(number, false);
  await namespace.fetch(number);
}
