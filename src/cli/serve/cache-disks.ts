/** Validates --chunk-cache-dir. It creates nothing, because a directory may lie in a data directory that must still be empty. */

import { realpath, stat } from "node:fs/promises";
import { resolve } from "node:path";
import { withTimeout } from "#common/async/timeout.ts";
import { type CommandError, usageError } from "#common/process/failure.ts";
import { START_WAIT_MS } from "#node/chunks/disk-cache/cache-directories.ts";

/** The cache disks as absolute paths. @throws CommandError */
export async function cacheDisksOf(given: readonly string[]): Promise<string[]> {
  const real = new Set<string>();
  const check = async (text: string): Promise<void> => {
    const refusal = (why: string): CommandError => usageError(`--chunk-cache-dir ${text}: ${why}`);
    const path = resolve(text);
    const stats = await stat(path).catch(() => null);
    if (text === "" || stats?.isDirectory() === false) throw refusal("expected a directory");
    const identity = stats === null ? path : await realpath(path);
    if (real.has(identity)) throw refusal("this directory is given twice; give one for each disk");
    real.add(identity);
  };
  for (const text of given) await withTimeout(check(text), START_WAIT_MS);
  return given.map((text) => resolve(text));
}
