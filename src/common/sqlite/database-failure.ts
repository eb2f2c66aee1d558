/** SQLite's messages, such as "disk I/O error", name neither the file nor the remedy. */
import { codeOf } from "#common/code-of.ts";
import { messageOf } from "#common/message-of.ts";

/** The remedy for a corrupt database of the node in `dataDir`. */
export function repairRemedy(dataDir: string): string {
  return `stop the node, and restore it from a backup or run: kiseki serve --repair --data-dir ${dataDir}`;
}

/** Whether the error, or one of its causes, is SQLite's for a corrupt file. */
export function isCorruptDatabase(error: unknown): boolean {
  return /^SQLITE_(CORRUPT|NOTADB)/.test(codeOf(error)) || (error instanceof Error && isCorruptDatabase(error.cause));
}

/** The remedy for an error that is not the fault of the file's content, or null. */
export function diskRemedyOf(error: unknown): string | null {
  const code = codeOf(error);
  if (/^(SQLITE_FULL|ENOSPC|EDQUOT)/.test(code)) return "free space on its disk, and try again";
  if (/^SQLITE_(BUSY|LOCKED)/.test(code)) return "end the process that has it open";
  if (/^(SQLITE_(CANTOPEN|READONLY|PERM)|EACCES|EPERM|EROFS|EISDIR)/.test(code))
    return "check that the node's user can write the file, and that its filesystem is not read-only";
  if (/^(SQLITE_IOERR|EIO|EUCLEAN|EBADMSG|ENOTCONN|ESTALE)/.test(code))
    return "check its disk and filesystem (dmesg); if the disk is failing, copy the data directory to another one";
  return null;
}

/**
 * Gives an error of SQLite, or of the disk, one line with the file and the remedy. It keeps the code. Other errors are returned as they are.
 * `remedy` is that for a corrupt file.
 */
export function databaseFailure(path: string, error: unknown, remedy: string): unknown {
  const code = codeOf(error);
  const diskRemedy = diskRemedyOf(error);
  const message = messageOf(error);
  // bun:sqlite gives SQLITE_ERROR no code. A corrupt schema causes it, as in "no such table".
  const isOfSqlite = code.startsWith("SQLITE_") || (error instanceof Error && error.name === "SQLiteError");
  if ((diskRemedy === null && !isOfSqlite) || message.startsWith(`${path}: `)) return error;
  return Object.assign(new Error(`${path}: ${message}; ${diskRemedy ?? remedy}`, { cause: error }), { code });
}
