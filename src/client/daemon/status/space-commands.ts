/** Executes `kiseki du --physical` and `kiseki compact` in the mount process. The commands walk the tree themselves. */
import type { Compacted, PhysicalSize } from "#client/control/user-commands.ts";
import type { Inode } from "#client/fs/inodes/inode.ts";
import { splitPath, type UserView } from "#client/fs/names/user-view.ts";
import { Permission } from "#client/fs/posix/acl.ts";
import { FsError } from "#client/fs/posix/errno.ts";
import { isGoneFromNode } from "#client/fs/shard/node-calls.ts";
import type { Volume } from "#client/fs/volume.ts";
import { sparseChunks } from "#client/fs/write/compaction/selection.ts";
import { surveyCached, surveyStored } from "#client/fs/write/compaction/survey.ts";
import { forEachConcurrently } from "#common/async/concurrently.ts";
import type { ReportProgress } from "./command-jobs.ts";
import type { FindWritable } from "./writable-entries.ts";

/** Concurrent surveys hide the node's latency. Each response has about 1 MiB at most. */
const SURVEYS_AT_ONCE = 16;

/** Like stat(2), it needs no permission on the files themselves. */
export async function physicalSizes(view: UserView, paths: readonly string[]): Promise<PhysicalSize[]> {
  const sizes: PhysicalSize[] = [];
  await forEachConcurrently(paths.entries(), SURVEYS_AT_ONCE, async ([i, path]) => {
    sizes[i] = await orErrno(async () => {
      const inode = await findFile(view, path);
      const survey = surveyCached(inode) ?? (await surveyStored(view.namespace.shard, inode));
      return { physicalBytes: survey.physicalBytes, isSparse: survey.scatteredBytes > 0 || sparseChunks(survey, "thorough").length > 0 };
    });
  });
  return sizes;
}

/** Compacts a file. That is allowed for its owner, and for users who may write it. */
export function compactFile(
  view: UserView,
  volume: Volume,
  path: string,
  onProgress: ReportProgress,
  findWritable: FindWritable,
): Promise<Compacted> {
  return orErrno(async () => {
    if ((await findWritable([await view.deepestDirectory(splitPath(path)[0])])).length === 0) throw new FsError("EROFS");
    const inode = await findFile(view, path);
    if (!view.actsFor(inode.uid)) await view.require(inode, Permission.WRITE);
    return await volume.compactor.compact(view.namespace, inode, onProgress);
  });
}

async function findFile(view: UserView, path: string): Promise<Inode> {
  const inode = await view.find(path);
  if (inode?.isRegular !== true) throw new FsError("ENOENT");
  return inode;
}

/** One file's failure must not end the command. */
async function orErrno<T>(work: () => Promise<T>): Promise<T | { code: string }> {
  try {
    return await work();
  } catch (error) {
    if (!(error instanceof FsError)) throw error;
    // ESTALE stands for a lost chunk, or for a file that was deleted meanwhile.
    return { code: isGoneFromNode(error) ? "EIO" : error.code === "ESTALE" ? "ENOENT" : error.code };
  }
}
