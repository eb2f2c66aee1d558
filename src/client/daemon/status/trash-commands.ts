/** Executes `kiseki trash` in the mount process. */
import { ControlError } from "#client/control/control.ts";
import type { TrashList, UserCommand } from "#client/control/user-commands.ts";
import type { UserView } from "#client/fs/names/user-view.ts";
import { FileType } from "#client/fs/records/inode-record.ts";
import { emptyTrash, isToEmpty } from "#client/fs/trash/trash-empty.ts";
import { TrashRestore } from "#client/fs/trash/trash-restore.ts";
import { type DeletedPath, hidesEntries, selectTrash, stillDeleted, visibleSince } from "#client/fs/trash/trash-selection.ts";
import type { Volume } from "#client/fs/volume.ts";
import type { ReportProgress } from "./command-jobs.ts";
import { type FindWritable, writableEntries } from "./writable-entries.ts";

const TYPE_NAMES: Readonly<Record<number, string>> = {
  [FileType.REGULAR]: "file",
  [FileType.DIRECTORY]: "directory",
  [FileType.SYMLINK]: "symlink",
};

export async function executeTrash(
  view: UserView,
  volume: Volume,
  command: Extract<UserCommand, { command: `trash-${string}` }>,
  onProgress: ReportProgress,
  findWritable: FindWritable,
): Promise<unknown> {
  const { path } = command;
  const isMissing = async (at: string): Promise<boolean> => !(await view.reaches(at)) || (await view.find(at)) === null;
  // The record of a restored directory stays until its last entry has left.
  const isDeleted = async (deleted: DeletedPath): Promise<boolean> => deleted.entry.kind !== "dir" || (await isMissing(deleted.path));
  if (command.command === "trash-empty") {
    if (command.allUsers && view.caller.uid !== 0)
      throw new ControlError("bad_request", "--all-users needs root; omit it to delete your own entries");
    const selection = await selectTrash(view, path, onProgress);
    const changedBy = (deleted: DeletedPath): string[] => (isToEmpty(view, deleted.entry.uid, command.allUsers) ? [deleted.path] : []);
    const { found, failures } = await writableEntries(view, selection.found, changedBy, findWritable);
    const hasHidden = await hidesEntries(view, selection, 0, async (one) => !view.owns(one.entry.uid) && (await isDeleted(one)));
    const report = await emptyTrash(view, volume, { ...selection, found }, command.allUsers, onProgress);
    return { ...report, failures: [...failures, ...report.failures], hasHidden };
  }
  const to = command.command === "trash-restore" ? command.to : path;
  const all = await selectTrash(view, path, onProgress, to);
  const selection = await visibleSince(view, all, command.sinceMs);
  if (command.command === "trash-list") {
    const entries = (await stillDeleted(view, selection)).map(describe);
    return command.reportsHidden === true ? { entries, hasHidden: await hidesEntries(view, all, command.sinceMs, isDeleted) } : entries;
  }
  const targetOf = (deleted: DeletedPath): string => to + deleted.path.slice(path.length);
  // No restore returns an older version, or replaces a file.
  const hasHidden = await hidesEntries(view, all, command.sinceMs, async (one, isNewest) => isNewest && (await isMissing(targetOf(one))));
  const changedBy = (deleted: DeletedPath): string[] => [targetOf(deleted), deleted.path];
  const { found, failures } = await writableEntries(view, selection.found, changedBy, findWritable);
  const restore = new TrashRestore(view, volume.tree, { ...selection, found }, path, to);
  const report = await restore.run((done, total) => onProgress(done, total, () => restore.invalidateKernel()));
  return { ...report, failures: [...failures, ...report.failures], hasHidden };
}

function describe({ path, entry: { type, bytes, uid, deletedMs, expiresMs } }: DeletedPath): TrashList[number] {
  return { path, type: TYPE_NAMES[type] ?? "other", bytes, uid, deletedMs, expiresMs };
}
