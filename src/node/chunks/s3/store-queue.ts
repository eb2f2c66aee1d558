/**
 * Tells a request that waits its turn from one that is lost. Other processes may share the link or the store, and reads may wait behind
 * writes. So no request is overdue while the store completes transfers that have waited about as long.
 */
import { isInSameQueue } from "#common/transport/rpc-client/transfer-progress.ts";

/** An overdue request that is waiting its turn is checked again after this long. */
const RECHECK_MS = 250;

export class StoreQueue {
  /** The complete transfers that no later one has outlasted, the oldest and longest first. */
  readonly #completed: { readonly atMs: number; readonly tookMs: number }[] = [];

  noteCompleted(tookMs: number): void {
    while ((this.#completed.at(-1)?.tookMs ?? Number.POSITIVE_INFINITY) <= tookMs) this.#completed.pop();
    this.#completed.push({ atMs: performance.now(), tookMs });
  }

  /** Whether a transfer that has waited about `ageMs` has ended within the last `timeoutMs`. */
  excuses(ageMs: number, timeoutMs: number): boolean {
    const sinceMs = performance.now() - timeoutMs;
    return isInSameQueue(ageMs, this.#completed.find(({ atMs }) => atMs > sinceMs)?.tookMs ?? 0);
  }

  /** Calls `expire` once a request is overdue. @returns a function that ends the wait, and gives the milliseconds that were excused */
  wait(timeoutMs: number, expire: () => void): () => number {
    const begunMs = performance.now();
    const check = (): void => {
      if (this.excuses(performance.now() - begunMs, timeoutMs)) timer = setTimeout(check, RECHECK_MS);
      else expire();
    };
    let timer = setTimeout(check, timeoutMs);
    return () => {
      clearTimeout(timer);
      return Math.max(0, performance.now() - begunMs - timeoutMs);
    };
  }
}
