/**
 * Tells the kernel that another mount has shortened an open file. No notification lowers a size, and the kernel ignores a reply that races
 * with an invalidation or a write. So the lister calls stat(2), which gets its reply at once, until the kernel has taken the size.
 */
import type { Attr, Lowering } from "#client/fs/posix/vfs.ts";
import { SharedRuns } from "#common/async/shared-runs.ts";
import { withTimeout } from "#common/async/timeout.ts";
import { fileHandleOf } from "../lookahead/file-handle.ts";
import type { ListerProcess } from "../lookahead/lister-process.ts";
import { generationBits, type NodeIdTable } from "../wire/node-ids.ts";

/** An attempt rarely loses its race. All of them fail while a write extends the file, but that excludes lseek(2). */
const ATTEMPTS_MAX = 8;
/** For the lister to start on a loaded machine. It can also wait for the locked page of another call, though only after its effect. */
const TIMEOUT_MS = 5_000;

export class LoweredSizes {
  readonly #lister: Pick<ListerProcess, "pid" | "refreshSize">;
  readonly #nodeIds: NodeIdTable;
  readonly #files = new Map<number, () => Attr>();
  readonly #runs = new SharedRuns<number, Lowering>();

  constructor(lister: Pick<ListerProcess, "pid" | "refreshSize">, nodeIds: NodeIdTable) {
    this.#lister = lister;
    this.#nodeIds = nodeIds;
  }

  /** The reply to a GETATTR, if it is the lister's. */
  replyFor(pid: number, ino: number): Attr | undefined {
    return pid === this.#lister.pid ? this.#files.get(ino)?.() : undefined;
  }

  /** See KernelCache.lowerSize. */
  lower(current: () => Attr): Promise<Lowering> {
    const { ino, handleTag = 0 } = current();
    return this.#runs.join(ino, async () => {
      const handle = fileHandleOf(ino, handleTag, generationBits(this.#nodeIds.generation(ino)));
      this.#files.set(ino, current);
      try {
        for (let attempts = 0; attempts < ATTEMPTS_MAX; attempts++) {
          const size = await withTimeout(this.#lister.refreshSize(handle), TIMEOUT_MS, () => null);
          if (size === null) return "unable";
          if (size <= current().size) return "done";
        }
        return "raced";
      } finally {
        this.#files.delete(ino);
      }
    });
  }
}
