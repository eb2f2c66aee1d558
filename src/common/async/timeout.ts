/**
 * The result of `work`, or after `ms` that of `whenLate`, which may throw. The timer ends with the wait. The work is not cancelled, and its
 * later failure is ignored.
 */
export function withTimeout<T>(work: Promise<T>, ms: number): Promise<T | undefined>;
export function withTimeout<T, Late>(work: Promise<T>, ms: number, whenLate: () => Late): Promise<T | Awaited<Late>>;
export async function withTimeout(work: Promise<unknown>, ms: number, whenLate?: () => unknown): Promise<unknown> {
  const late = Promise.withResolvers<void>();
  const timer = setTimeout(late.resolve, ms);
  try {
    return await Promise.race([work, late.promise.then(whenLate)]);
  } finally {
    clearTimeout(timer);
  }
}

/** Waits like withTimeout, but the time starts again whenever `progress` has changed within it. */
export async function withStallTimeout<T>(work: Promise<T>, ms: number, progress: () => number, whenStalled: () => T): Promise<T> {
  const before = progress();
  const ended = await withTimeout(
    work.then((result) => ({ result })),
    ms,
  );
  if (ended !== undefined) return ended.result;
  return progress() === before ? whenStalled() : await withStallTimeout(work, ms, progress, whenStalled);
}
