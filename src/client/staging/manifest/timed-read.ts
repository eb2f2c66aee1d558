/** Reads the manifest of a kept pool on the request loop, which a hung disk can then block only until a deadline, and only once. */
import type { Pointer } from "bun:ffi";
import type { Database } from "bun:sqlite";
import { closeSync, constants, openSync } from "node:fs";
import { DISK_DEADLINE_MS } from "#common/process/system/stall-watch.ts";
import { readWithin } from "#ffi/librt/timed-read.ts";
import { hookReads } from "#ffi/sqlite/read-hook.ts";

/** Returns the bytes read, or -errno. */
export function readInTime(fd: number, target: Pointer, length: number, position: number): number {
  return readWithin(fd, target, length, position, DISK_DEADLINE_MS);
}

/** Gives all reads of a connection that takes no locks the deadline. Call the result when it is closed. @throws a system error */
export function limitReads(db: Database, path: string): () => void {
  const fd = openSync(path, constants.O_RDONLY | constants.O_NOFOLLOW);
  const unhook = hookReads(db, (target, length, position) => readInTime(fd, target, length, position) === length);
  return () => {
    unhook();
    closeSync(fd);
  };
}
