/** Translates SQLite and system errors. */

import type { MaybePromise } from "#common/async/maybe-promise.ts";
import { messageOf } from "#common/message-of.ts";
import { NodeError } from "#common/protocol/errors.ts";

/** Maps a SQLite (sqlite3.h) or filesystem error to a NodeError: no_space, damaged, or else io. A NodeError passes through. */
export function toNodeError(error: unknown): NodeError {
  if (error instanceof NodeError) return error;
  const code = typeof error === "object" && error !== null && "code" in error ? String(error.code) : "";
  const message = messageOf(error);
  if (code === "SQLITE_FULL" || code === "ENOSPC" || code === "EDQUOT") {
    return new NodeError("no_space", "the node's disk is full", { cause: error });
  }
  if (code.startsWith("SQLITE_CORRUPT") || code === "SQLITE_NOTADB") return new NodeError("damaged", message, { cause: error });
  return new NodeError("io", message.startsWith(code) ? message : `${code}: ${message}`, { cause: error });
}

/** True if the disk caused the error, so that retrying the deltas one by one would not help. */
export function isDiskFailure(error: unknown): boolean {
  if (error instanceof NodeError) return isDiskFailure(error.cause);
  const code = typeof error === "object" && error !== null && "code" in error ? String(error.code) : "";
  return code === "SQLITE_FULL" || code.startsWith("SQLITE_IOERR") || code === "SQLITE_READONLY";
}

export function isCorruption(error: unknown): error is NodeError {
  return error instanceof NodeError && error.code === "damaged";
}

/** The result of `work`, or null if its shard is corrupt. One corrupt shard must not stop work on several. */
export async function unlessCorrupt<T>(work: () => MaybePromise<T>): Promise<T | null> {
  try {
    return await work();
  } catch (error) {
    if (isCorruption(error)) return null;
    throw error;
  }
}

/** SQLite has found the file itself corrupt. A database that only lags behind its log is not. */
export function isCorruptFile(error: unknown): boolean {
  return isCorruption(error) && (error.cause instanceof NodeError ? isCorruptFile(error.cause) : error.cause !== undefined);
}
