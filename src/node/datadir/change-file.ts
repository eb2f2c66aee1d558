/** Changes a file in the data directory atomically and under a lock, whether or not a node is running. */
import { closeSync, fsyncSync, openSync, renameSync, rmSync, writeFileSync } from "node:fs";
import { dirname } from "node:path";
import { tryLock } from "../../../ffi/libc/flock.ts";
import { openOwned } from "../../process/owned-file.ts";

/** Another command's change takes milliseconds, but a suspended one must not block this one forever. */
const LOCK_TIMEOUT_MS = 10_000;
const LOCK_POLL_MS = 20;

/**
 * Replaces a file with the result of `change`, which runs under the lock.
 * @throws Error, one line; system errors; the errors of `change`, with nothing changed
 */
export function changeFile(path: string, change: () => string): Promise<void> {
  return withFileLock(path, () => writeWhole(path, change()));
}

/** Runs `work` under the file's lock. @throws as changeFile */
export async function withFileLock(path: string, work: () => void): Promise<void> {
  const lock = openOwned(`${path}.lock`, "a");
  try {
    for (const deadline = performance.now() + LOCK_TIMEOUT_MS; !tryLock(lock); await Bun.sleep(LOCK_POLL_MS)) {
      if (performance.now() > deadline) throw new Error(`${path}: locked by another command; try again`);
    }
    work();
  } finally {
    closeSync(lock);
  }
}

/** Replaces a file atomically and durably. @throws the system's errors */
export function writeWhole(path: string, text: string): void {
  const aside = `${path}.new`;
  rmSync(aside, { force: true });
  try {
    const fd = openOwned(aside, "a");
    try {
      writeFileSync(fd, text);
      fsyncSync(fd);
    } finally {
      closeSync(fd);
    }
    renameSync(aside, path);
  } catch (error) {
    rmSync(aside, { force: true });
    throw error;
  }
  const directory = openSync(dirname(path), "r");
  try {
    fsyncSync(directory);
  } finally {
    closeSync(directory);
  }
}
