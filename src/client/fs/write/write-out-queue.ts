/** Flushes many files a few at a time. Each running write-out holds its records in memory, so thousands at once take gigabytes. */
import { forEachConcurrently } from "#common/async/concurrently.ts";
import { TransportError } from "#common/protocol/errors.ts";
import type { Inode } from "../inodes/inode.ts";

/** Enough to hide the round trips to the node. */
const RUNNING_MAX = 64;

export class WriteOutQueue {
  readonly #queued = new Map<Inode, () => Promise<void>>();
  #running = 0;

  /** `writeOut` must not reject. A file that is queued already keeps its place. */
  add(inode: Inode, writeOut: () => Promise<void>): void {
    this.#queued.set(inode, writeOut);
    if (this.#running < RUNNING_MAX) void this.#work();
  }

  async #work(): Promise<void> {
    this.#running++;
    for (const [inode, writeOut] of this.#queued) {
      this.#queued.delete(inode);
      await writeOut();
    }
    this.#running--;
  }
}

/** Throws the first failure after trying all files. Stops early if the node is unreachable, as each further file would time out too. */
export async function writeOutEach<File>(files: readonly File[], writeOut: (file: File) => Promise<void>): Promise<void> {
  const failures: unknown[] = [];
  let isUnreachable = false;
  await forEachConcurrently(files, RUNNING_MAX, async (file) => {
    if (isUnreachable) return;
    await writeOut(file).catch((error: unknown) => {
      failures.push(error);
      isUnreachable ||= error instanceof Error && error.cause instanceof TransportError;
    });
  });
  if (failures.length > 0) throw failures[0];
}
