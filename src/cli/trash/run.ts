/** Implements `kiseki trash`. */

import type { z } from "zod";
import {
  type CommandProgress,
  trashEmptiedSchema,
  trashListSchema,
  trashRestoredSchema,
  type UserCommand,
} from "#client/control/user-commands.ts";
import { parseDuration } from "#common/config/syntax/units.ts";
import { CommandError, ExitStatus, reportFailure } from "#common/process/failure.ts";
import { printable, printablePath } from "#common/process/printable.ts";
import { mountOf, readMounts } from "#common/process/system/mountinfo.ts";
import { CommandChannel } from "../shared/mounts/command-channel.ts";
import { type LocatedPath, locate } from "../shared/mounts/mounted-path.ts";
import { columns, type Row } from "../shared/output/columns.ts";
import { ProgressLine } from "../shared/output/progress-line.ts";
import { counted, humanBytes, humanCount } from "../shared/output/quantities.ts";
import type { TrashEmptyOptions, TrashListOptions, TrashRestoreOptions } from "./options.ts";

const READ_ONLY = "its directory is read-only here, or covered by another mount; use a writable mount of it";

const REASONS: Readonly<Record<string, string>> = {
  EROFS: READ_ONLY,
  EEXIST: "exists; restore the deleted version under another path with --to",
  EACCES: "permission denied; restore it into a directory that you may write with --to",
  EPERM: "belongs to another user, or its directory is immutable; ask the owner to restore it, or use --to",
  ENOENT: "has left the trash meanwhile",
  ESTALE: "was a hard link to a file that is no longer stored",
  EDQUOT: "the quota is exceeded; free some space and run the command again",
};

/** @throws CommandError */
export function listTrash(text: string, options: TrashListOptions): void {
  const sinceMs = parseSince(options.since);
  const top = formerPath(text);
  using channel = new CommandChannel(top);
  const entries = runJob(channel, { command: "trash-list", path: channel.relative(top), sinceMs }, trashListSchema, options).map(
    ({ path, type, bytes, uid, deletedMs, expiresMs }) => ({
      path: channel.absolute(path),
      type,
      bytes,
      uid,
      deletedAt: new Date(deletedMs).toISOString(),
      expiresAt: expiresMs == null ? null : new Date(expiresMs).toISOString(),
    }),
  );
  if (options.json === true) {
    process.stdout.write(entries.map((entry) => `${JSON.stringify(entry)}\n`).join(""));
    return;
  }
  const rows = entries.map(
    ({ path, type, bytes, uid, deletedAt }): Row => [
      deletedAt.replace(/\.\d+Z$/, "Z"),
      String(uid),
      type === "file" ? humanBytes(bytes) : "-",
      printablePath(path) + (type === "directory" ? "/" : ""),
    ],
  );
  const table = columns([["DELETED", "UID", "SIZE", "PATH"], ...rows], (column) => column === 0 || column === 3);
  process.stdout.write(`${rows.length === 0 ? `${printable(top.path)}: nothing in the trash` : table.join("\n")}\n`);
}

/** Paths that cannot be restored are reported, and the others are still restored. @throws CommandError */
export function restoreTrash(text: string, options: TrashRestoreOptions): void {
  const sinceMs = parseSince(options.since);
  const from = formerPath(text);
  const to = options.to === undefined ? from : formerPath(options.to);
  requireWritable(to);
  using channel = new CommandChannel(from, to);
  const command = { command: "trash-restore", path: channel.relative(from), to: channel.relative(to), sinceMs, proves: true } as const;
  const { files, directories, failures } = runJob(channel, command, trashRestoredSchema, options);
  if (files + directories + failures.length === 0)
    throw new CommandError(ExitStatus.failure, `${from.path}: nothing of yours is in the trash at this path; see: kiseki trash list`);
  for (const { path, code } of failures) {
    const message = `${channel.absolute(path)}: ${REASONS[code] ?? `cannot be restored (${code}); see the mount's log`}`;
    process.exitCode = reportFailure({ exitStatus: ExitStatus.failure, message });
  }
  const restored = `${counted(files, "file")}, ${humanCount(directories)} ${directories === 1 ? "directory" : "directories"}`;
  if (options.json === true) process.stdout.write(`${JSON.stringify({ path: to.path, files, directories, failed: failures.length })}\n`);
  else if (files + directories > 0) process.stdout.write(`${printable(to.path)}: restored ${restored}\n`);
}

/** Entries that cannot be deleted are reported, and the others are still deleted. @throws CommandError */
export function emptyTrash(text: string, options: TrashEmptyOptions): void {
  const top = formerPath(text);
  requireWritable(top);
  using channel = new CommandChannel(top);
  const command = { command: "trash-empty", path: channel.relative(top), allUsers: options.allUsers === true, proves: true } as const;
  const { entries, bytes, others, failures } = runJob(channel, command, trashEmptiedSchema, options);
  for (const { path, code } of failures) {
    const reason = code === "EROFS" ? READ_ONLY : `cannot be deleted from the trash (${code}); see the mount's log`;
    const message = `${channel.absolute(path)}: ${reason}`;
    process.exitCode = reportFailure({ exitStatus: ExitStatus.failure, message });
  }
  const deleted = `deleted ${countedEntries(entries)} (${humanBytes(bytes)}) from the trash`;
  const remaining = others === 0 ? "" : `; other users have ${countedEntries(others)}, which --all-users deletes`;
  const json = JSON.stringify({ path: top.path, entries, bytes, failed: failures.length });
  process.stdout.write(`${options.json === true ? json : `${printable(top.path)}: ${deleted}${remaining}`}\n`);
}

function countedEntries(count: number): string {
  return `${humanCount(count)} ${count === 1 ? "entry" : "entries"}`;
}

/** Sends a command that may take long, and shows its progress. */
function runJob<S extends z.ZodType>(
  channel: CommandChannel,
  command: Extract<UserCommand, { command: `trash-${string}` }>,
  schema: S,
  { json }: { readonly json?: boolean },
): z.output<S> {
  using line = new ProgressLine(command.command.replace("-", " "), json === true);
  const show = ({ done, total }: CommandProgress): void =>
    line.show(done, total, () => (total === null ? `${countedEntries(done)} read` : `${humanCount(done)} of ${countedEntries(total)}`));
  return channel.send({ ...command, job: crypto.randomUUID() }, schema, show);
}

/** Gives one error instead of one for each entry. A mount before release 0.5.0 also relies on it. */
function requireWritable({ path }: LocatedPath): void {
  if (mountOf(path, readMounts())?.options.split(",").includes("ro") === true)
    throw new CommandError(ExitStatus.failure, `${path}: the mount is read-only; use one that is writable`);
}

function formerPath(text: string): LocatedPath {
  const located = locate(text);
  if (located === null) throw new CommandError(ExitStatus.failure, `${text}: not in a kiseki mount; see: findmnt -t fuse.kiseki`);
  return located;
}

/** The earliest time of deletion, in milliseconds since the epoch. */
function parseSince(text: string | undefined): number {
  if (text === undefined) return 0;
  const ms = parseDuration(text, null);
  if (ms === null) throw new CommandError(ExitStatus.usage, `--since ${text}: expected a time with a unit, such as 30m or 2d`);
  return Date.now() - ms;
}
