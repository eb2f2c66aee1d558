export interface Polling {
  readonly everyMs: number;
  /** How long to poll. If it is absent, there is no limit. */
  readonly timeoutMs?: number;
  readonly stop?: AbortSignal | undefined;
}

/**
 * Calls `probe` until it returns neither false nor null, and returns its last result. The first call is immediate, and the last one begins
 * after the timeout, so a process that was stalled does not give up on a condition that holds by now.
 */
export async function pollUntil<T>(
  probe: () => T | Promise<T>,
  { everyMs, timeoutMs = Number.POSITIVE_INFINITY, stop }: Polling,
): Promise<T> {
  const deadlineMs = performance.now() + timeoutMs;
  for (;;) {
    const isLast = performance.now() >= deadlineMs;
    const result = await probe();
    if ((result !== false && result !== null) || isLast || stop?.aborted === true) return result;
    await Bun.sleep(everyMs);
  }
}
