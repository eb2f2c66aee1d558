/** Implements `kiseki trash`. */

import type { z } from "zod";
import {
  type CommandProgress,
  trashEmptiedSchema,
  trashListedSchema,
  trashRestoredSchema,
  type UserCommand,
} from "#client/control/user-commands.ts";
import { parseDuration } from "#common/config/syntax/units.ts";
import { CommandError, ExitStatus, reportFailure, usageError } from "#common/process/failure.ts";
import { printable, printablePath } from "#common/process/printable.ts";
import { columns, type Row } from "../shared/output/columns.ts";
import { ProgressLine } from "../shared/output/progress-line.ts";
import { counted, humanBytes, humanCount } from "../shared/output/quantities.ts";
import { say } from "../shared/output/say.ts";
import type { Channel } from "../shared/places/place.ts";
import type { TrashEmptyOptions, TrashListOptions, TrashRestoreOptions, TrashTarget } from "./options.ts";
import { withTrash } from "./target.ts";

const READ_ONLY = "its directory is read-only here, or covered by another mount; use a writable mount of it";

const HIDDEN = "other users' files, or yours in a directory that you may not enter";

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
export async function listTrash(text: string, options: TrashListOptions): Promise<void> {
  const sinceMs = parseSince(options.since);
  await withTrash(text, { ...options, writes: false }, (target) => list(target, sinceMs, options));
}

async function list({ channel, top }: TrashTarget, sinceMs: number, options: TrashListOptions): Promise<void> {
  const command = { command: "trash-list", path: channel.relative(top), sinceMs, reportsHidden: true } as const;
  const response = await runJob(channel, command, trashListedSchema, options);
  const { entries: listed, hasHidden } = Array.isArray(response) ? { entries: response, hasHidden: undefined } : response;
  if (hasHidden === true) say(`${top.path}: the trash also has ${HIDDEN}; their owners or root can list them`);
  const entries = listed.map(({ path, type, bytes, uid, deletedMs, expiresMs }) => ({
    path: channel.absolute(path),
    type,
    bytes,
    uid,
    deletedAt: new Date(deletedMs).toISOString(),
    expiresAt: expiresMs === null ? null : new Date(expiresMs).toISOString(),
  }));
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
  const none = `${printable(top.path)}: nothing ${hasHidden === true ? "to show" : "in the trash"}`;
  process.stdout.write(`${rows.length === 0 ? none : table.join("\n")}\n`);
}

/** Paths that cannot be restored are reported, and the others are still restored. @throws CommandError */
export async function restoreTrash(text: string, options: TrashRestoreOptions): Promise<void> {
  const sinceMs = parseSince(options.since);
  await withTrash(text, { ...options, writes: true }, (target) => restore(target, sinceMs, options));
}

async function restore({ channel, top: from, to }: TrashTarget, sinceMs: number, options: TrashRestoreOptions): Promise<void> {
  const command = { command: "trash-restore", path: channel.relative(from), to: channel.relative(to), sinceMs, proves: true } as const;
  const { files, directories, failures, hasHidden } = await runJob(channel, command, trashRestoredSchema, options);
  const remaining = `the trash still has ${HIDDEN}; their owners or root can restore them with the same command, before they expire`;
  if (files + directories + failures.length === 0) {
    const remedy = hasHidden === true ? remaining : "see: kiseki trash list";
    throw new CommandError(ExitStatus.failure, `${from.path}: nothing of yours is in the trash at this path; ${remedy}`);
  }
  for (const { path, code } of failures) {
    const message = `${channel.absolute(path)}: ${REASONS[code] ?? `cannot be restored (${code}); see the mount's log`}`;
    process.exitCode = reportFailure({ exitStatus: ExitStatus.failure, message });
  }
  const restored = `${counted(files, "file")}, ${humanCount(directories)} ${directories === 1 ? "directory" : "directories"}`;
  if (options.json === true) process.stdout.write(`${JSON.stringify({ path: to.path, files, directories, failed: failures.length })}\n`);
  else if (files + directories > 0) process.stdout.write(`${printable(to.path)}: restored ${restored}\n`);
  if (hasHidden === true) throw new CommandError(ExitStatus.failure, `${from.path}: the restore is incomplete: ${remaining}`);
}

/** Entries that cannot be deleted are reported, and the others are still deleted. @throws CommandError */
export async function emptyTrash(text: string, options: TrashEmptyOptions): Promise<void> {
  await withTrash(text, { ...options, writes: true }, (target) => empty(target, options));
}

async function empty({ channel, top }: TrashTarget, options: TrashEmptyOptions): Promise<void> {
  const command = { command: "trash-empty", path: channel.relative(top), allUsers: options.allUsers === true, proves: true } as const;
  const { entries, bytes, others, failures, hasHidden } = await runJob(channel, command, trashEmptiedSchema, options);
  for (const { path, code } of failures) {
    const reason = code === "EROFS" ? READ_ONLY : `cannot be deleted from the trash (${code}); see the mount's log`;
    const message = `${channel.absolute(path)}: ${reason}`;
    process.exitCode = reportFailure({ exitStatus: ExitStatus.failure, message });
  }
  const deleted = `deleted ${countedEntries(entries)} (${humanBytes(bytes)}) from the trash`;
  const remaining = others === 0 ? "" : `; other users have ${countedEntries(others)}, which --all-users deletes`;
  const json = JSON.stringify({ path: top.path, entries, bytes, failed: failures.length });
  process.stdout.write(`${options.json === true ? json : `${printable(top.path)}: ${deleted}${remaining}`}\n`);
  if (hasHidden === true || (others > 0 && options.json === true))
    say(`${top.path}: other users' files remain in the trash; their owners can delete them, or root with --all-users`);
}

function countedEntries(count: number): string {
  return `${humanCount(count)} ${count === 1 ? "entry" : "entries"}`;
}

/** Sends a command that may take long, and shows its progress. */
async function runJob<S extends z.ZodType>(
  channel: Channel,
  command: Extract<UserCommand, { command: `trash-${string}` }>,
  schema: S,
  { json }: { readonly json?: boolean },
): Promise<z.output<S>> {
  using line = new ProgressLine(command.command.replace("-", " "), json === true);
  const show = ({ done, total }: CommandProgress): void =>
    line.show(done, total, () => (total === null ? `${countedEntries(done)} read` : `${humanCount(done)} of ${countedEntries(total)}`));
  return await channel.send({ ...command, job: crypto.randomUUID() }, schema, show);
}

/** The earliest time of deletion, in milliseconds since the epoch. */
function parseSince(text: string | undefined): number {
  if (text === undefined) return 0;
  const ms = parseDuration(text, null);
  if (ms === null) throw usageError(`--since ${text}: expected a time with a unit, such as 30m or 2d`);
  return Date.now() - ms;
}
