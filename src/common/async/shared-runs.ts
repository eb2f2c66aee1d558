/** Lets concurrent callers share work whose result must be newer than their call. Each key has one run at a time, and one that waits. */
export class SharedRuns<Key, Result> {
  readonly #running = new Map<Key, Promise<Result>>();
  readonly #waiting = new Map<Key, Promise<Result>>();

  /** The result of a run that starts with this call or later. */
  join(key: Key, run: () => Promise<Result>): Promise<Result> {
    const waiting = this.#waiting.get(key);
    if (waiting !== undefined) return waiting;
    const start = (): Promise<Result> => {
      this.#waiting.delete(key);
      const result = run().finally(() => this.#running.delete(key));
      this.#running.set(key, result);
      return result;
    };
    const next = this.#running.get(key)?.then(start, start);
    if (next === undefined) return start();
    this.#waiting.set(key, next);
    return next;
  }
}
