/**
 * Reads and writes the cache's large files past the page cache. Most chunks are read once, and filling the page cache costs 45 % of a
 * node's CPU time for such a stream. A filesystem or an alignment that prevents it is no error: the caller then uses the page cache.
 */
import { constants } from "node:fs";
import { open } from "node:fs/promises";
import { discard } from "#common/discard.ts";
import { MIB } from "#common/protocol/limits.ts";
import { withSpare } from "#common/transport/buffer-pool.ts";

/** Smaller objects are not worth a second open. */
export const DIRECT_MIN_BYTES = MIB;
const PAGE_BYTES = 4_096;

/** Writes the whole pages of `object`, and returns the bytes written. */
export async function writeDirect(path: string, object: Uint8Array): Promise<number> {
  try {
    await using file = await open(path, constants.O_WRONLY | constants.O_DIRECT);
    return (await file.write(object, 0, object.length - (object.length % PAGE_BYTES), 0)).bytesWritten;
  } catch (error) {
    discard(error);
    return 0;
  }
}

/** Fills a buffer from takeBuffer with an open file's bytes from `offset` on, and returns whether that has succeeded. */
export async function readDirect(fd: number, target: Uint8Array, offset: number): Promise<boolean> {
  const pages = withSpare(target, Math.ceil(target.length / PAGE_BYTES) * PAGE_BYTES - target.length);
  if (pages === null) return false;
  try {
    // By now the file's name may belong to another file.
    await using file = await open(`/proc/self/fd/${fd}`, constants.O_RDONLY | constants.O_DIRECT);
    return (await file.read(pages, 0, pages.length, offset)).bytesRead >= target.length;
  } catch (error) {
    discard(error);
    return false;
  }
}
