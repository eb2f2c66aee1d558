/** Assembles a mount's report on itself (client/control/mount-report.ts). */

import type { OpenedFilesystem } from "#client/assembly/filesystem/open-filesystem.ts";
import { listSnapshots } from "#client/assembly/find-snapshot.ts";
import type { MountReport, SyncReach } from "#client/control/mount-report.ts";
import type { MountActivity } from "#client/control/mount-view.ts";
import type { CacheStats } from "#client/control/stats.ts";
import { describeLosses } from "#client/fs/journal/losses.ts";
import { FsError } from "#client/fs/posix/errno.ts";
import { toFsError } from "#client/fs/shard/node-calls.ts";
import { withTimeout } from "#common/async/timeout.ts";
import { messageOf } from "#common/message-of.ts";
import { ownRuntimeEntry } from "#common/process/lifecycle/runtime-file.ts";
import { parseSnapshotAddress } from "#common/protocol/model/snapshots.ts";
import { type BlockedMount, blockedCalls } from "./blocked-calls.ts";
import { healthOf, lockoutOf } from "./mount-health.ts";

/** The root's attributes and each mounted snapshot take one round trip at most. Commands wait 10 s for the report. */
const ROOT_TIMEOUT_MS = 7_000;
const DELETED = "the mounted directory or its namespace was deleted: unmount it";
const SNAPSHOT_DELETED = "the mounted snapshot was deleted, so only cached files can be read: unmount it";

export interface ReportedMount {
  readonly opened: BlockedMount & Pick<OpenedFilesystem, "volumes">;
  readonly allowOther: boolean;
  readonly flushedBy: SyncReach;
  readonly stats: () => CacheStats;
  readonly activity: () => MountActivity;
}

/** The mount's report for the user `uid`. @throws FsError EACCES */
export async function reportOf({ opened, allowOther, flushedBy, stats, activity }: ReportedMount, uid: number): Promise<MountReport> {
  const isAdministrator = uid === 0 || uid === process.getuid?.();
  // The kernel forwards this one request of any user.
  if (!isAdministrator && !allowOther) throw new FsError("EACCES");
  const [blocked, rootFailure] = await Promise.all([
    blockedCalls(opened, isAdministrator ? null : uid),
    stats().node.connected ? probeRoot(opened) : null,
  ]);
  const [cache, now] = [stats(), activity()];
  return {
    ...healthOf(cache, now),
    fallbacks: now.fallbacks,
    ...blocked,
    // An outage that the probe has found is among the problems.
    unserved: cache.node.connected ? rootFailure : null,
    lostSince: cache.node.lostSince,
    loss: describeLosses(now.losses),
    lockout: lockoutOf(cache, now),
    flushedBy,
    entry: isAdministrator ? ownRuntimeEntry() : null,
  };
}

async function probeRoot(opened: ReportedMount["opened"]): Promise<string | null> {
  try {
    return await withTimeout(whyDeleted(opened), ROOT_TIMEOUT_MS, () => "the storage node does not respond to requests");
  } catch (error) {
    const isGone = error instanceof FsError && error.code === "ESTALE";
    return isGone ? DELETED : `the mount's root fails: ${messageOf(error)}`;
  }
}

/** A snapshot's root stays cached for ever, so only the node knows whether it still exists. */
async function whyDeleted({ filesystem, client, volumes }: ReportedMount["opened"]): Promise<string | null> {
  for (const { ns, id } of [...volumes.keys()].flatMap((name) => parseSnapshotAddress(name) ?? [])) {
    const snapshots = await listSnapshots(client.node, ns).catch((error) => Promise.reject(toFsError(error, "snapshotList")));
    if (!snapshots.some((snapshot) => snapshot.id === id)) return SNAPSHOT_DELETED;
  }
  return (await filesystem.getattr(filesystem.rootIno)).nlink === 0 ? DELETED : null;
}
