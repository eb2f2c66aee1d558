/** Lists a pool's directory in batches, because `files/` can have millions of entries. */
import { lstatSync } from "node:fs";
import { setImmediate } from "node:timers/promises";
import { readDirectory } from "#ffi/libc/read-directory.ts";

/** A system call for each entry of a batch takes a few milliseconds. */
const BATCH_ENTRIES = 512;

export interface PoolEntry {
  readonly name: string;
  readonly isDirectory: boolean;
  /** A regular file. */
  readonly isFile: boolean;
}

/** Lets the event loop run between batches. The caller may delete the entries. @throws LibcError */
export async function* listInBatches(path: string): AsyncGenerator<PoolEntry[]> {
  let batch: PoolEntry[] = [];
  for (const { name, type } of readDirectory(path)) {
    const stat = type === "unknown" ? lstatSync(`${path}/${name}`, { throwIfNoEntry: false }) : undefined;
    batch.push({ name, isDirectory: stat?.isDirectory() ?? type === "directory", isFile: stat?.isFile() ?? type === "file" });
    if (batch.length < BATCH_ENTRIES) continue;
    yield batch;
    batch = [];
    await setImmediate();
  }
  if (batch.length > 0) yield batch;
}
