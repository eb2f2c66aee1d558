/** Flushes many files a few at a time. Each running flush holds its records in memory, so thousands at once take gigabytes. */
import { forEachConcurrently } from "#common/async/concurrently.ts";
import { TransportError } from "#common/protocol/errors.ts";
import type { Inode } from "../inodes/inode.ts";

/** The number of concurrent flushes: enough to hide the round trips to the node. */
const RUNNING_MAX = 64;

export class FlushQueue {
  readonly #queued = new Map<Inode, () => Promise<void>>();
  #running = 0;

  /** `flush` must not reject. A file that is queued already keeps its place. */
  add(inode: Inode, flush: () => Promise<void>): void {
    this.#queued.set(inode, flush);
    if (this.#running < RUNNING_MAX) void this.#work();
  }

  async #work(): Promise<void> {
    this.#running++;
    for (const [inode, flush] of this.#queued) {
      this.#queued.delete(inode);
      await flush();
    }
    this.#running--;
  }
}

/** Whether a flush has failed for want of a node, and not because of its own changes. */
export function isNodeUnreachable(error: unknown): boolean {
  return error instanceof TransportError || (error instanceof Error && error.cause instanceof TransportError);
}

/** Throws the first failure after trying all files. Stops early if the node is unreachable, as each further file would time out too. */
export async function flushEach<File>(files: readonly File[], flush: (file: File) => Promise<void>): Promise<void> {
  const failures: unknown[] = [];
  let isUnreachable = false;
  await forEachConcurrently(files, RUNNING_MAX, async (file) => {
    if (isUnreachable) return;
    await flush(file).catch((error: unknown) => {
      failures.push(error);
      isUnreachable ||= isNodeUnreachable(error);
    });
  });
  if (failures.length > 0) throw failures[0];
}
