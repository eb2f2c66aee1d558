/** The temporary files of copies in transit, in the data directory. */

import { readdirSync, rmSync } from "node:fs";
import { rm } from "node:fs/promises";
import { join } from "node:path";
import { sumsPath } from "#common/sqlite/page-sums.ts";

const NAME_PATTERN = /^(copy|fetched)-[0-9a-f-]{36}(-wal|-shm|-sums)?$/;

/** "copy" is for another node, and "fetched" from one. */
export function newCopyPath(directory: string, kind: "copy" | "fetched"): string {
  return join(directory, `${kind}-${crypto.randomUUID()}`);
}

export async function removeCopyFiles(path: string): Promise<void> {
  for (const file of [path, sumsPath(path)]) await rm(file, { force: true });
}

/** Deletes the temporary copies of a killed process. Call before the node listens. @throws system errors */
export function removeLeftCopies(directory: string): void {
  for (const name of readdirSync(directory)) if (NAME_PATTERN.test(name)) rmSync(join(directory, name));
}
