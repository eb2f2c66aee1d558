/** A chunk server's access to the index of the chunk cache, which its node keeps. */

import { discard } from "#common/discard.ts";
import type { CacheLedger } from "#node/chunks/disk-cache/cache-index.ts";
import type { Calls } from "./channel.ts";
import type { NodeCalls, ServerCalls } from "./messages.ts";

/** Hits are reported this late, in one message. */
const USED_DELAY_MS = 250;

export function relayedLedger(node: Calls<NodeCalls, ServerCalls>): CacheLedger {
  const used = new Set<string>();
  const reportUsed = (): void => {
    if (used.size > 0) node.tell("cacheUsed", [...used]);
    used.clear();
  };
  return {
    // Only an attempt to read the file tells whether the object is cached.
    mayHave: () => true,
    reserve: (key, bytes) => {
      // The node may evict for it.
      reportUsed();
      return node.call("cacheReserve", key, bytes).catch((error: unknown) => discard(error) ?? false);
    },
    written: (key, isComplete) => node.tell("cacheWritten", key, isComplete),
    used: (keys) => {
      if (used.size === 0) setTimeout(reportUsed, USED_DELAY_MS);
      for (const key of keys) used.add(key);
    },
    drop: (key) => node.tell("cacheDrop", key),
    // The node closes the ledger when this process ends.
    close: () => undefined,
  };
}
