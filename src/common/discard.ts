import { violated } from "#common/metrics/invariants.ts";

type ErrorClass = abstract new (...parameters: never[]) => Error;

/** The engine throws these for a mistake in the code. Failures of disks, peers and input have other classes. */
const BUG_CLASSES: readonly ErrorClass[] = [TypeError, RangeError, ReferenceError];

/**
 * For a handler that continues after a failure, as in `.catch(discard)`. An error that only a bug can cause is reported as a violation,
 * unless the handler names its class as `expected`. It is not thrown again, because the handler's way out is still the safe one.
 */
export function discard(error: unknown, ...expected: readonly ErrorClass[]): undefined {
  const isOneOf = (classes: readonly ErrorClass[]): boolean => classes.some((each) => error instanceof each);
  if (isOneOf(BUG_CLASSES) && !isOneOf(expected)) violated("expected errors", { err: error });
}

/** The result of the synchronous `read`, or `fallback` after a failure, which goes to `discard`. */
export function orFallback<T, D>(fallback: D, read: () => T): T | D {
  try {
    return read();
  } catch (error) {
    return discard(error) ?? fallback;
  }
}
