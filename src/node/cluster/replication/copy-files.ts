/** The temporary files of copies in transit, in the data directory. */
import { readdirSync, rmSync } from "node:fs";
import { join } from "node:path";

const NAME_PATTERN = /^(copy|fetched)-[0-9a-f-]{36}(-wal|-shm)?$/;

/** "copy" is for another node, and "fetched" from one. */
export function newCopyPath(directory: string, kind: "copy" | "fetched"): string {
  return join(directory, `${kind}-${crypto.randomUUID()}`);
}

/** Deletes the temporary copies of a killed process. Call before the node listens. @throws system errors */
export function removeLeftCopies(directory: string): void {
  for (const name of readdirSync(directory)) if (NAME_PATTERN.test(name)) rmSync(join(directory, name));
}
