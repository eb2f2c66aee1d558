/** Serializes the puts and deletions of each chunk of a store, and fences the deletions (chunk-names.ts). Ids are in hexadecimal. */
import type { MaybePromise } from "../../maybe-promise.ts";
import type { ChunkNames } from "./chunk-names.ts";

/** What became of several deletions. */
export interface Deletions {
  readonly deleted: Set<string>;
  /** Those, deleted or not, for which an attempt may still execute. */
  readonly unsettled: Set<string>;
  readonly failures: unknown[];
}

export class ChunkLocks {
  readonly #names: ChunkNames;
  /** The end of the put or deletion in flight for each id. */
  readonly #busy = new Map<string, Promise<void>>();
  readonly #deleting = new Set<string>();

  constructor(names: ChunkNames) {
    this.#names = names;
  }

  /** Whether the chunk's deletion is being decided or done. */
  isDeleting(id: string): boolean {
    return this.#deleting.has(id);
  }

  /** Runs `work` when no other put or deletion of this id runs, and its name is certain. */
  async alone<T>(id: string, work: () => Promise<T>): Promise<T> {
    for (let other = this.#obstacle(id); other !== undefined; other = this.#obstacle(id)) await other;
    const unlock = this.#lock(id);
    try {
      return await work();
    } finally {
      unlock();
    }
  }

  /**
   * Locks the chunks, marks those that `keep` does not keep, and passes them to `remove`, which must ask `keep` again before each attempt.
   * @returns the deleted ones @throws the first failure, after all deletions have ended
   */
  async delete(
    ids: readonly string[],
    keep: (id: string) => MaybePromise<boolean>,
    remove: (ids: readonly string[]) => Promise<Deletions>,
  ): Promise<ReadonlySet<string>> {
    // All at once, so that two batches cannot deadlock, and no upload waits for the upload of another chunk.
    const obstacles = (): Promise<void>[] => ids.flatMap((id) => this.#obstacle(id) ?? []);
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
      await this.#names.deleting(marked);
      const { deleted, unsettled, failures } = await remove(marked);
      await this.#names.deleted(marked, unsettled);
      if (failures.length > 0) throw failures[0];
      return deleted;
    } finally {
      for (const id of locks.keys()) unlock(id);
    }
  }

  #obstacle(id: string): Promise<void> | undefined {
    return this.#names.renaming(id) ?? this.#busy.get(id);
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
