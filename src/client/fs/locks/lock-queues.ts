/**
 * The blocked calls on one file that want the same lock. Only the first of them retries after each change, because whatever blocks it
 * also blocks an owner without locks. The others sleep until it is done, so a lock costs the same however many want it.
 */
import type { RangeLock } from "#common/protocol/model/lock-ranges.ts";
import { QueueMap } from "#common/queue-map.ts";

interface Queue {
  /** The call that retries, or null while the next one wakes up. */
  first: RangeLock | null;
  /** The sleeping calls, by owner. */
  readonly behind: QueueMap<string, PromiseWithResolvers<void>>;
}

export class LockQueues {
  readonly #queues = new Map<string, Queue>();

  get size(): number {
    return this.#queues.size;
  }

  /** Queues a call, which `wanted` identifies. Returns the end of its sleep, or null if it must retry after each change. */
  join(isFlock: boolean, wanted: RangeLock, maySleep: boolean): Promise<void> | null {
    const queue = this.#queues.getOrInsertComputed(keyOf(isFlock, wanted), () => ({ first: null, behind: new QueueMap() }));
    queue.first ??= wanted;
    if (queue.first === wanted || !maySleep) return null;
    return queue.behind.getOrInsertComputed(wanted.owner, () => Promise.withResolvers()).promise;
  }

  /** Ends a call that has joined, whatever its result. */
  leave(isFlock: boolean, wanted: RangeLock): void {
    const key = keyOf(isFlock, wanted);
    const queue = this.#queues.get(key);
    if (queue === undefined || (queue.first ?? wanted) !== wanted) return;
    queue.first = null;
    const next = queue.behind.oldest;
    if (next === undefined) this.#queues.delete(key);
    else wake(queue, next);
  }

  wakeOwner(owner: string): void {
    for (const queue of this.#queues.values()) wake(queue, owner);
  }

  wakeAll(): void {
    for (const queue of this.#queues.values()) for (const owner of queue.behind.keys()) wake(queue, owner);
  }
}

function wake({ behind }: Queue, owner: string): void {
  behind.get(owner)?.resolve();
  behind.delete(owner);
}

function keyOf(isFlock: boolean, { isExclusive, start, end }: RangeLock): string {
  return `${isFlock} ${isExclusive} ${start} ${end}`;
}
