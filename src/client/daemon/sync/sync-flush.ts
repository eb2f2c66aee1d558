/** The flush for sync(2) and syncfs(2). A whole host may wait for it, so it ends when it makes no progress. The changes stay buffered then. */
import type { OpenedFilesystem } from "#client/assembly/filesystem/open-filesystem.ts";
import type { Inode } from "#client/fs/inodes/inode.ts";
import { FsError } from "#client/fs/posix/errno.ts";
import type { Mounted } from "#client/fuse/run.ts";
import { withTimeout } from "#common/async/timeout.ts";

/** The interval between checks. It is also the whole wait once an outage is known. */
const CHECK_MS = 1_000;
/** A node that has not responded for this long has an outage. Heartbeats are sent every 1.7 s. */
const OUTAGE_MS = 6_000;
/** The wait without progress while the node responds. It may be recalling leases, or its chunk store may have an outage. */
const STALL_MS = 15_000;

type FlushedMount = Pick<OpenedFilesystem, "client" | "filesystem" | "writer" | "volumes">;

/** Makes every change durable. Leaves the report of a loss to an application's fsync. @throws FsError, with ETIMEDOUT without progress */
export async function flushForSync(mount: FlushedMount, writeBack: Mounted["writeBack"]): Promise<void> {
  const { client, filesystem, writer } = mount;
  // Files that are written later do not count as progress, or a busy mount would hide a flush that is stuck.
  let unflushed: Inode[] = [];
  const flush = async (): Promise<true> => {
    // Linux only starts the writeback of a FUSE mount's dirty pages (SB_I_NO_DATA_INTEGRITY), and does not wait for it.
    await Promise.all(mayHaveDirtyPages(mount).map(writeBack));
    unflushed = [...writer.space.dirtyFiles.keys()];
    await filesystem.syncAll();
    return true;
  };
  const flushing = flush();
  for (let movedAtMs = performance.now(); (await withTimeout(flushing, CHECK_MS)) !== true;) {
    const [before, nowMs] = [unflushed.length, performance.now()];
    unflushed = unflushed.filter((inode) => writer.space.dirtyFiles.has(inode));
    if (unflushed.length < before || client.transfer.movedAtMs > movedAtMs) movedAtMs = nowMs;
    else if (nowMs - client.node.lastResponseAtMs >= OUTAGE_MS || nowMs - movedAtMs >= STALL_MS)
      throw new FsError("ETIMEDOUT", "the changes do not reach the storage node");
  }
}

function mayHaveDirtyPages({ volumes }: FlushedMount): number[] {
  const inos: number[] = [];
  for (const { namespace } of volumes.values())
    for (const inode of namespace.inodes) if (inode.isRegular && inode.inKernel.openers.mayDirtyPages) inos.push(inode.ino);
  return inos;
}
