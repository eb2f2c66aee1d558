/** Deltas for tests of the node. */
import type { Delta } from "#common/protocol/messages.ts";

/** Omitted parts are empty. */
export function makeDelta(id: number, parts: Partial<Delta> = {}): Delta {
  return {
    id,
    resolvedBelow: 0,
    checks: [],
    puts: [],
    deletes: [],
    deletePrefixes: [],
    bumps: [],
    leases: [],
    durable: false,
    wantsExclusive: false,
    isBuffered: false,
    ...parts,
  };
}
