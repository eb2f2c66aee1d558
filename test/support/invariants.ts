/** A violated invariant (src/common/metrics/invariants.ts) changes no result at first, so tests look for it in the logs. */
import { VIOLATION_MESSAGE } from "#common/metrics/invariants.ts";

/** @throws Error with the first such line */
export function requireInvariants(log: string): void {
  if (log.includes(VIOLATION_MESSAGE)) throw new Error(log.split("\n").find((line) => line.includes(VIOLATION_MESSAGE)));
}
