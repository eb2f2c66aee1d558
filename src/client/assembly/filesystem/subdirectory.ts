/** Resolves the subdir option, as a path walk from the root of the mounted tree. */

import type { Vfs } from "#client/fs/posix/vfs.ts";
import { FileType } from "#client/fs/records/inode-record.ts";
import { CommandError, ExitStatus } from "#common/process/failure.ts";
import { pathBytes } from "#common/protocol/codec/path-text.ts";
import { ROOT_INO } from "#common/protocol/limits.ts";

/** Returns the directory's inode number. Symbolic links are not followed. @throws CommandError, FsError */
export async function findSubdirectory(vfs: Pick<Vfs, "lookup">, path: string): Promise<number> {
  const failure = (why: string): CommandError => new CommandError(ExitStatus.failure, `subdir ${path}: ${why}`);
  let ino = ROOT_INO;
  let walked = "";
  for (const name of path.split("/").filter((component) => component !== "")) {
    walked += `/${name}`;
    const attr = await vfs.lookup(ino, pathBytes(name).toString("latin1"));
    if (attr === null) throw failure(`${walked} does not exist; check the path on a mount without subdir`);
    const type = attr.mode & FileType.MASK;
    if (type === FileType.SYMLINK) throw failure(`${walked} is a symbolic link; give the path of its target`);
    if (type !== FileType.DIRECTORY) throw failure(`${walked} is not a directory`);
    ino = attr.ino;
  }
  return ino;
}

/** Whether `path` names the directory `ino` now. @throws FsError */
export async function leadsTo(vfs: Pick<Vfs, "lookup">, path: string, ino: number): Promise<boolean> {
  try {
    return (await findSubdirectory(vfs, path)) === ino;
  } catch (error) {
    if (error instanceof CommandError) return false;
    throw error;
  }
}
