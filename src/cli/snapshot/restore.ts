/** Implements `kiseki snapshot restore`. */

import { createSnapshot, timeInName } from "#client/admin/snapshots.ts";
import { failureOf } from "#client/assembly/error-messages.ts";
import { toolConfig } from "#client/assembly/open-tool-client.ts";
import { FileType } from "#client/fs/records/inode-record.ts";
import { isFull, reasonOf } from "#client/sync/failures.ts";
import { formatLocation, type Location, parentOf } from "#client/sync/location.ts";
import { type OpenNamespaces, openNamespaces } from "#client/sync/open-locations.ts";
import { quotasLeft } from "#client/sync/quotas.ts";
import { Restore, typeAt } from "#client/sync/restore.ts";
import { fitsInAddition, worstCase } from "#client/sync/restore-space.ts";
import type { SyncResult } from "#client/sync/sync.ts";
import { optionLayers } from "#common/config/config-file.ts";
import { GivenOptions } from "#common/config/mount-config.ts";
import { CommandError, ExitStatus } from "#common/process/failure.ts";
import { untilStopped } from "#common/process/lifecycle/stop-signal.ts";
import { printable } from "#common/process/printable.ts";
import { mountOf } from "#common/process/system/mountinfo.ts";
import { NodeError } from "#common/protocol/errors.ts";
import { counted, humanCount } from "../shared/output/quantities.ts";
import { SyncReport } from "../shared/output/sync-report.ts";
import type { RestoreSnapshotOptions } from "./options.ts";
import { restage } from "./restage.ts";
import { flushMount, parseArguments, requireLive, tryFlush } from "./target.ts";
import { type TreeTarget, withTreeTarget } from "./tree-target.ts";

const UNDO_PREFIX = "before-restore-";
const WITHOUT_UNDO = "to restore without a snapshot of the present state, add --no-undo";

/** @throws the errors of withTarget; FsError */
export async function restoreCommand(given: readonly string[], options: RestoreSnapshotOptions): Promise<void> {
  const { where, names } = parseArguments(given, options, 1, 1);
  const [name = ""] = names;
  await withTreeTarget(where, names, options, async (target) => {
    const { tool, shown } = target;
    requireWritableMount(target);
    const inodes = target.snapshots[0]?.inodes ?? 0;
    await flushBeforeRestore(target, options);
    const source = { namespace: target.namespace, snapshot: name, path: target.path };
    const stop = untilStopped();
    const config = { ...toolConfig(tool), trashDays: new GivenOptions(optionLayers()).read("trash_days") };
    await using namespaces = await openNamespaces({ ...tool, config, stop, createsRoots: false }, [source]);
    // A snapshot from before the namespace's first use has not even a root.
    const former = inodes === 0 ? null : await typeAt(namespaces, source);
    await requireRestorable(target, namespaces, source, former);
    const restore = new Restore(namespaces, source, former !== null, stop);
    if (options.undo) await requireSpaceForUndo(target, restore, inodes);
    const undo = options.undo ? await createUndoSnapshot(target) : null;
    if (undo !== null && options.json !== true) process.stdout.write(`kiseki: created snapshot ${undo}; restore it to undo this restore\n`);
    const incomplete = `${shown} is only partly restored; run the command again${undo === null ? "" : `, or restore ${undo}`}`;
    const { copied, updated, deleted, failures } = await run(restore, source, options).catch((error: unknown) => {
      if (isFull(error)) throw fullError(shown, undo, error);
      const { exitStatus, message } = stop.aborted ? { exitStatus: ExitStatus.failure, message: "interrupted" } : failureOf(error);
      throw new CommandError(exitStatus, `${message}; ${incomplete}`, { cause: error });
    });
    await restage(target, stop);
    if (options.json === true) process.stdout.write(`${JSON.stringify({ name, undo, restored: copied, updated, deleted, failures })}\n`);
    if (failures > 0) throw new CommandError(ExitStatus.failure, `${counted(failures, "path")} failed, so ${incomplete}`);
    const counts = `${counted(copied, "file")} restored, ${humanCount(updated)} with other attributes, ${humanCount(deleted)} deleted`;
    if (options.json !== true) process.stdout.write(`kiseki: restored ${printable(shown)} from ${name}: ${counts}\n`);
  });
}

/** A mount reports lost writes once, as after a conflict, and they are a reason to restore. Writes that stay unflushed would escape the undo. */
async function flushBeforeRestore(target: TreeTarget, { undo }: RestoreSnapshotOptions): Promise<void> {
  const failure = await tryFlush(target);
  if (failure === null) return;
  if (undo) await flushMount(target);
  process.stderr.write(`kiseki: warning: ${failure}\n`);
}

/** The command would not need the mount's consent, but its user relies on a read-only mount to change nothing. */
function requireWritableMount(target: TreeTarget): void {
  requireLive(target);
  const mount = target.located && mountOf(target.located.path);
  if (mount != null && `${mount.options},${mount.superOptions}`.split(",").includes("ro"))
    throw new CommandError(
      ExitStatus.failure,
      `${mount.mountpoint}: is mounted read-only; use a writable mount, or kiseki://NAMESPACE/PATH`,
    );
}

/** Whatever can be refused is refused before the first change. `former`: the path's type in the snapshot. @throws CommandError */
async function requireRestorable(
  { ns, shown, located, isLinkTarget }: TreeTarget,
  namespaces: OpenNamespaces,
  source: Location,
  former: number | null,
): Promise<void> {
  const refusal = (why: string): CommandError => new CommandError(ExitStatus.failure, `${shown}: ${why}`);
  const live = { ...source, snapshot: null };
  namespaces.requireWritable(live);
  if (!namespaces.opened.volumes.has(ns)) throw refusal("the namespace was just renamed; run the command again");
  if (former === null && (await typeAt(namespaces, live)) === null)
    throw refusal(`no such file or directory in ${source.snapshot} or the live tree`);
  if (former === null && isLinkTarget)
    throw refusal(
      `it leads to ${formatLocation(live)}, which is not in ${source.snapshot} and would be deleted; to restore the link, omit the final slash`,
    );
  // This fails if a parent is not a directory now.
  await namespaces.find(live);
  if (located?.treePath === "/" && source.path.length > 0 && former !== FileType.DIRECTORY)
    throw refusal(`the mounted directory is not in ${source.snapshot}, and would be deleted; choose a later snapshot`);
}

/** The new snapshot would keep the bytes of all that the restore deletes, also from a second attempt. `inodes`: of the restored one. */
async function requireSpaceForUndo({ node, ns }: TreeTarget, restore: Restore, inodes: number): Promise<void> {
  const left = await quotasLeft(node, ns);
  const plan = fitsInAddition(worstCase(inodes), left) ? null : await restore.plan();
  if (plan !== null && !fitsInAddition(plan.created, left))
    throw new CommandError(ExitStatus.failure, `nothing was restored: the quota has no space for both states; ${WITHOUT_UNDO}`);
}

function fullError(shown: string, undo: string | null, cause: unknown): CommandError {
  const remedy = "raise the limit, or delete other files, snapshots or the trash (see: kiseki quota)";
  const undoNote = undo === null ? "" : `; snapshot ${undo} keeps the former state and its bytes`;
  return new CommandError(
    ExitStatus.failure,
    `${reasonOf(cause)}; ${shown} does not fit, and is only partly restored; ${remedy}${undoNote}`,
    {
      cause,
    },
  );
}

async function createUndoSnapshot({ node, ns }: TreeTarget): Promise<string> {
  const first = UNDO_PREFIX + timeInName();
  for (let number = 1; ; number++) {
    try {
      return (await createSnapshot(node, ns, number === 1 ? first : `${first}-${number}`)).name;
    } catch (error) {
      if (!(error instanceof NodeError)) throw error;
      if (error.code === "exists") continue;
      const { exitStatus, message } = failureOf(error);
      throw new CommandError(exitStatus, `nothing was restored: ${message}; ${WITHOUT_UNDO}`, { cause: error });
    }
  }
}

async function run(restore: Restore, source: Location, { json }: RestoreSnapshotOptions): Promise<SyncResult> {
  // The engine's paths start at the restored path's parent.
  const parent = parentOf(source);
  const roots = { source: formatLocation(parent), destination: formatLocation({ ...parent, snapshot: null }) };
  using report = new SyncReport({ what: "restore", ...roots, listsChanges: false, json: false });
  return await restore.run({ ...report.hooks, ...(json === true && { onProgress: undefined }) });
}
