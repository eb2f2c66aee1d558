/** Helpers that the handlers use to build a reply. */
import type { MaybePromise } from "#common/async/maybe-promise.ts";

/** The reply of an operation that returns nothing. */
export const DONE = { response: {} };

/** Continues synchronously unless `value` is a promise. */
export function then<T, R>(value: MaybePromise<T>, next: (value: T) => MaybePromise<R>): MaybePromise<R> {
  return value instanceof Promise ? value.then(next) : next(value);
}
