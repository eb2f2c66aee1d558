/** Falls back to expired cached state while no node is reachable. */

import type { MaybePromise } from "#common/async/maybe-promise.ts";
import { discard } from "#common/discard.ts";
import { FsError } from "../posix/errno.ts";
import type { Outage } from "./node-calls.ts";

/**
 * Returns the node's response, or `fallback()` if an outage is on or begins first. `fallback` is called only then, because the cached
 * state can change during the wait.
 */
export function withOutageFallback<T>(outage: Outage, request: () => Promise<T>, fallback: () => MaybePromise<T>): MaybePromise<T> {
  if (outage.isOn) return fallback();
  return new Promise((resolve, reject) => {
    let hasFallenBack = false;
    const fallBack = (): void => {
      // A second result would be ignored, and its rejection would end the process.
      if (hasFallenBack) return;
      hasFallenBack = true;
      try {
        resolve(fallback());
      } catch (error) {
        reject(error);
      }
    };
    const ignore = outage.onBegin(fallBack);
    request().then(
      (response) => {
        ignore();
        resolve(response);
      },
      (error: unknown) => {
        ignore();
        if (hasFallenBack) discard(error);
        else if (outage.isOn && error instanceof FsError && error.code === "EIO") fallBack();
        else reject(error);
      },
    );
  });
}
