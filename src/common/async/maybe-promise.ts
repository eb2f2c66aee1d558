/** A result that is synchronous when it is cached. On hot paths, a promise for each call would cost more than the call. */
export type MaybePromise<T> = T | Promise<T>;
