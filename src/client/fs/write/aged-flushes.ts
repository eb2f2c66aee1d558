/** Commits dirty data in the background once it is some seconds old. */
import type { Logger } from "#common/log.ts";
import type { Inode } from "../inodes/inode.ts";
import type { NamespaceCache } from "../inodes/namespace.ts";
import { FsError, isStale } from "../posix/errno.ts";
import { isGoneFromNode } from "../shard/node-calls.ts";
import type { WriteSpace } from "../space/write-space.ts";
import { WritesDiscardedError } from "./flush.ts";
import { FlushQueue } from "./flush-queue.ts";

/** Dirty data is flushed at this age, which bounds the loss in a client crash. */
const DIRTY_MAX_MS = 5_000;
export const DIRTY_CHECK_MS = 1_000;
/** Failed background flushes are logged this often for each errno. In an outage every dirty file fails once a second. */
const FAILURE_LOG_MS = 60_000;

/** Implemented by FileWriter. */
interface Writer {
  flush(namespace: NamespaceCache, inode: Inode, durable: boolean): Promise<void>;
  untrack(inode: Inode): void;
  discard(inode: Inode): void;
  lose(inode: Inode): void;
}

export class AgedFlushes {
  readonly #writer: Writer;
  readonly #dirty: WriteSpace["dirtyFiles"];
  readonly #log: Logger;
  readonly #queue = new FlushQueue();
  /** performance.now() of the last warning for each errno. */
  readonly #warnedAtMs = new Map<string, number>();

  constructor(writer: Writer, dirtyFiles: WriteSpace["dirtyFiles"], log: Logger) {
    this.#writer = writer;
    this.#dirty = dirtyFiles;
    this.#log = log;
  }

  /** Starts the flushes that are due. Call it every DIRTY_CHECK_MS. */
  start(): void {
    for (const [inode, { namespace }] of this.#dirty) {
      if (!inode.needsFlush) this.#writer.untrack(inode);
      else if (isDue(inode)) this.#queue.add(inode, () => this.#flushIfDue(namespace, inode));
    }
  }

  async #flushIfDue(namespace: NamespaceCache, inode: Inode): Promise<void> {
    if (!isDue(inode)) return;
    await this.#writer.flush(namespace, inode, false).catch((error) => {
      if (error instanceof WritesDiscardedError) return;
      // A namespace also looks deleted to a grant that omits it. Its files then still exist, so fsync must report the loss.
      if (isGoneFromNode(error)) this.#writer.lose(inode);
      // Another mount has deleted the file, so the data is unreachable.
      else if (isStale(error)) this.#writer.discard(inode);
      const code = error instanceof FsError ? error.code : "";
      if (performance.now() - (this.#warnedAtMs.get(code) ?? Number.NEGATIVE_INFINITY) < FAILURE_LOG_MS) return;
      this.#warnedAtMs.set(code, performance.now());
      this.#log.warn(
        { ino: inode.ino, dirtyFiles: this.#dirty.size, err: error },
        "flushing in the background failed; the data stays in memory and will be retried",
      );
    });
  }
}

function isDue(inode: Inode): boolean {
  const oldest = performance.now() - DIRTY_MAX_MS;
  if (!inode.needsFlush || inode.isLocked || inode.content.dirtySinceMs > oldest) return false;
  // Another mount's append must not land between the two parts. A stream of page-aligned appends is still flushed, a little later.
  const isMidAppend =
    inode.content.appendMayContinueAtMs !== null && performance.now() - inode.content.appendMayContinueAtMs < DIRTY_CHECK_MS;
  if (isMidAppend && inode.content.dirtySinceMs > oldest - DIRTY_MAX_MS) return false;
  // A deleted file's bytes need not be uploaded, but chunks that already were are waiting for their commit.
  return !inode.isOrphan || inode.content.hasSent;
}
