/** Changes a file in the data directory atomically and under a lock, whether or not a node is running. */

import { pollUntil } from "#common/async/poll.ts";
import { closing } from "#common/closing.ts";
import { replaceChecked } from "#common/config/checked-file.ts";
import { openOwned } from "#common/process/owned-file.ts";
import { tryLock } from "#ffi/libc/flock.ts";

/** Another command's change takes milliseconds, but a suspended one must not block this one forever. */
const LOCK_TIMEOUT_MS = 10_000;
const LOCK_POLL_MS = 20;

/**
 * Replaces a file with the result of `change`, which runs under the lock.
 * @throws Error, one line; system errors; the errors of `change`, with nothing changed
 */
export function changeFile(path: string, change: () => string): Promise<void> {
  return withFileLock(path, () => replaceChecked(path, change()));
}

/** Runs `work` under the file's lock. @throws as changeFile */
export async function withFileLock(path: string, work: () => void): Promise<void> {
  using lock = closing(openOwned(`${path}.lock`, "a"));
  if (!(await pollUntil(() => tryLock(lock.fd), { everyMs: LOCK_POLL_MS, timeoutMs: LOCK_TIMEOUT_MS })))
    throw new Error(`${path}: locked by another command; try again`);
  work();
}
