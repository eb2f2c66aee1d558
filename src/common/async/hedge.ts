/** Hedged requests: a request that may be lost is sent again without waiting for its timeout. Use them only for small reads. */

export interface Hedging {
  /** Without a result, another attempt starts after this long. */
  readonly everyMs: number;
  readonly attemptsMax: number;
  /** The call fails once this many attempts have failed. Until then, a failed attempt is replaced at once. At most `attemptsMax`. */
  readonly failuresMax: number;
}

/** The result of the first attempt that succeeds. No attempt is cancelled, so a slow one still counts. */
export async function hedge<T>(attempt: () => T | Promise<T>, { everyMs, attemptsMax, failuresMax }: Hedging): Promise<T> {
  const outcome = Promise.withResolvers<T>();
  let attemptsLeft = attemptsMax;
  let failures = 0;
  const start = async (): Promise<void> => {
    if (attemptsLeft === 0) return;
    attemptsLeft--;
    try {
      outcome.resolve(await attempt());
    } catch (error) {
      if (++failures >= failuresMax) outcome.reject(error);
      else void start();
    }
  };
  const timer = setInterval(start, everyMs).unref();
  void start();
  try {
    return await outcome.promise;
  } finally {
    clearInterval(timer);
    // An attempt that fails after the outcome must start no other.
    attemptsLeft = 0;
  }
}
