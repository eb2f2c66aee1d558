/**
 * Replaces a file atomically and durably: it writes and syncs a temporary file, renames that, and syncs the directory. After a crash the
 * file has its old or its new content. Every function throws the system's errors.
 */
import { closeSync, fsyncSync, openSync, renameSync, rmSync, writeFileSync } from "node:fs";
import { open, rename, rm, writeFile } from "node:fs/promises";
import { dirname } from "node:path";
import { closing } from "#common/closing.ts";
import { openOwned } from "./owned-file.ts";

const PRIVATE_MODE = 0o600;

/** Makes a file's content, or a directory's entries, survive power loss. */
export function syncPath(path: string): void {
  using file = closing(openSync(path, "r"));
  fsyncSync(file.fd);
}

/** Like syncPath, without blocking the event loop. */
export async function syncPathInBackground(path: string): Promise<void> {
  const file = await open(path, "r");
  await file.sync().finally(() => file.close());
}

/**
 * Does not block the event loop. `content` may be a function that creates the temporary file; otherwise the mode is 0600. Concurrent
 * writers of one path each need their own `temporary`.
 */
export async function replaceFile(
  path: string,
  content: string | Uint8Array | ((temporary: string) => Promise<void>),
  temporary = `${path}.new`,
): Promise<void> {
  try {
    if (typeof content === "function") await content(temporary).then(() => syncPathInBackground(temporary));
    else await writeFile(temporary, content, { mode: PRIVATE_MODE, flush: true });
    await rename(temporary, path);
  } catch (error) {
    await rm(temporary, { force: true }).catch(() => undefined);
    throw error;
  }
  await syncPathInBackground(dirname(path));
}

interface ReplaceOptions {
  /** The file's mode. "owned" creates it as openOwned does, for a file that both root and the node's user change. */
  readonly mode?: number | "owned";
  readonly temporary?: string;
  /** The file describes a running process, so it need not survive power loss, and nothing waits for the disk. */
  readonly isTransient?: boolean;
  /** Asked last, before the rename. If it returns false, the file stays as it is. */
  readonly onlyIf?: () => boolean;
}

/** Returns whether it replaced the file. */
export function replaceFileSync(path: string, content: string | Uint8Array, options: ReplaceOptions = {}): boolean {
  const { mode = PRIVATE_MODE, temporary = `${path}.new`, isTransient = false, onlyIf } = options;
  rmSync(temporary, { force: true });
  try {
    const fd = mode === "owned" ? openOwned(temporary, "wx") : openSync(temporary, "wx", mode);
    try {
      writeFileSync(fd, content);
      if (!isTransient) fsyncSync(fd);
    } finally {
      closeSync(fd);
    }
    if (onlyIf?.() === false) {
      rmSync(temporary);
      return false;
    }
    renameSync(temporary, path);
  } catch (error) {
    rmSync(temporary, { force: true });
    throw error;
  }
  if (!isTransient) syncPath(dirname(path));
  return true;
}
