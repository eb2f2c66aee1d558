/** Persists the client's knowledge of the node's store for the next process, in the pool or in the supervised memory. */

import type { KnownStoreFile } from "#client/cache/pool/known-store.ts";
import { Ticker } from "#common/async/ticker.ts";
import type { Logger } from "#common/log.ts";

/** Limits the write rate: every fsync can change the value. */
const WRITE_MS = 1_000;

/** Saves the value of `known` now and whenever it changes. Returns a function that saves once more and stops. */
export function rememberStore(
  store: (known: KnownStoreFile) => void | Promise<void>,
  known: () => KnownStoreFile | null,
  log: Logger,
): () => void {
  let written = "";
  const write = async (): Promise<void> => {
    const now = known();
    const text = JSON.stringify(now);
    if (now === null || text === written) return;
    try {
      await store(now);
      written = text;
    } catch (error) {
      log.debug({ err: error }, "cannot save the last known state of the node's store");
    }
  };
  void write();
  const ticker = new Ticker(WRITE_MS, write);
  return () => {
    ticker.stop();
    void write();
  };
}
