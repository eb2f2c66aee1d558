/** Serializes the puts and deletions of each chunk of a store, and fences the deletions (fence/deletion-fence.ts). Ids are in hexadecimal. */

import type { MaybePromise } from "#common/async/maybe-promise.ts";
import { NodeError } from "#common/protocol/errors.ts";
import { toNodeError } from "#node/metadata/tables/errors.ts";
import type { ChunkNames } from "./chunk-names.ts";

/** What became of several deletions. */
export interface Deletions {
  readonly deleted: Set<string>;
  /** The chunks, deleted or not, for which an attempt may still execute, and for how many milliseconds. */
  readonly unsettled: Map<string, number>;
  readonly failures: Map<string, unknown>;
}

export function noDeletions(): Deletions {
  return { deleted: new Set(), unsettled: new Map(), failures: new Map() };
}

/** The deletions of these chunks have failed. The others of their batch were deleted or kept. */
export class FailedDeletions extends NodeError {
  readonly ids: ReadonlySet<string>;

  constructor(failures: Deletions["failures"]) {
    const first = toNodeError(failures.values().next().value);
    super(first.code, first.message, { cause: first.cause });
    this.ids = new Set(failures.keys());
  }
}

export class ChunkLocks {
  readonly #names: ChunkNames;
  /** The end of the put or deletion in flight for each id. */
  readonly #busy = new Map<string, Promise<void>>();
  readonly #deleting = new Set<string>();

  constructor(names: ChunkNames) {
    this.#names = names;
  }

  /** Whether the chunk's deletion is being decided or done, or may still happen. */
  isDeleting(id: string): boolean {
    return this.#deleting.has(id) || this.#names.isMarked(id);
  }

  /** Runs `work` when no other put or deletion of this id runs. */
  async alone<T>(id: string, work: () => Promise<T>): Promise<T> {
    for (let other = this.#busy.get(id); other !== undefined; other = this.#busy.get(id)) await other;
    const unlock = this.#lock(id);
    try {
      return await work();
    } finally {
      unlock();
    }
  }

  /** Runs `work` like `alone`, and ensures that no earlier deletion can remove what `work` stores. @throws NodeError */
  storing<T>(id: string, work: () => Promise<T>): Promise<T> {
    return this.alone(id, async () => {
      if (this.#names.isMarked(id)) await this.#names.makeSafe(id);
      return await work();
    });
  }

  /**
   * Locks the chunks, marks those that `keep` does not keep, and passes them to `remove`, which must ask `keep` again before each attempt.
   * @returns the deleted ones @throws FailedDeletions, after all deletions have ended; the errors of `keep` and of the fence
   */
  async delete(
    ids: readonly string[],
    keep: (id: string) => MaybePromise<boolean>,
    remove: (ids: readonly string[]) => Promise<Deletions>,
  ): Promise<ReadonlySet<string>> {
    // All at once, so that two batches cannot deadlock, and no upload waits for the upload of another chunk.
    const obstacles = (): Promise<void>[] => ids.flatMap((id) => this.#busy.get(id) ?? []);
    for (let others = obstacles(); others.length > 0; others = obstacles()) await Promise.all(others);
    const locks = new Map([...new Set(ids)].map((id) => [id, this.#lock(id)]));
    for (const id of ids) this.#deleting.add(id);
    const unlock = (id: string): void => {
      this.#deleting.delete(id);
      locks.get(id)?.();
      locks.delete(id);
    };
    try {
      for (const id of locks.keys()) if (await keep(id)) unlock(id);
      const marked = [...locks.keys()];
      if (marked.length === 0) return new Set();
      const end = await this.#names.beginDeletion(marked);
      const { deleted, unsettled, failures } = await remove(marked);
      await end(unsettled);
      if (failures.size > 0) throw new FailedDeletions(failures);
      return deleted;
    } finally {
      for (const id of locks.keys()) unlock(id);
    }
  }

  #lock(id: string): () => void {
    const { promise, resolve } = Promise.withResolvers<void>();
    this.#busy.set(id, promise);
    return () => {
      this.#busy.delete(id);
      resolve();
    };
  }
}
