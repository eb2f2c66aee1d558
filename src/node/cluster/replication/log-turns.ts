/**
 * Keeps a tenant's queue to etcd short. While it is long, deltas wait in their shards, where they delay no other namespace. When it is short
 * again, all waiting shards ask again, those first that have written least. No turn is reserved, so a shard that never returns blocks nobody.
 */
import { MIB } from "#common/protocol/limits.ts";

/** A namespace that writes less than its share may save up this much. */
const SAVED_MAX_BYTES = MIB;

export class LogTurns {
  /** Each namespace's position on a common clock, which counts bytes. */
  readonly #used = new Map<string, number>();
  #clock = 0;
  readonly #waiting = new Map<string, PromiseWithResolvers<void>>();

  #usedBy(namespace: string): number {
    return this.#used.get(namespace) ?? 0;
  }

  /** Records that the namespace has queued `bytes`. */
  charge(namespace: string, bytes: number): void {
    const start = Math.max(this.#usedBy(namespace), this.#clock - SAVED_MAX_BYTES);
    this.#clock = Math.max(this.#clock, start);
    this.#used.set(namespace, start + bytes);
  }

  wait(namespace: string): Promise<void> {
    return this.#waiting.getOrInsertComputed(namespace, () => Promise.withResolvers()).promise;
  }

  /** Call when the queue is empty. */
  forgetUsage(): void {
    this.#used.clear();
    this.#clock = 0;
  }

  wakeAll(): void {
    for (const [, { resolve }] of [...this.#waiting].sort(([a], [b]) => this.#usedBy(a) - this.#usedBy(b))) resolve();
    this.#waiting.clear();
  }
}
