/**
 * Assertions about counts and rules that the code maintains by hand. A violation is a bug in kiseki. It is logged and counted but never
 * thrown, because an exception halfway through a write could lose acknowledged data. The caller continues in the way that keeps data.
 */

type MountInvariant = "cell pins" | "dirty cells" | "held leases" | "held ranges" | "journal";
type NodeInvariant = "credit" | "chunk holds" | "chunk pins" | "reference counts" | "chunk sums" | "leases" | "ranges" | "ownership";
export type Invariant = MountInvariant | NodeInvariant | "expected errors";

export const VIOLATION_MESSAGE = "internal invariant violated; this is a bug in kiseki, please report this line";

type LogError = (fields: object, message: string) => void;

const counts = new Map<Invariant, number>();
let logError: LogError | null = null;

/** Sets the log of this process, and starts counting from 0. */
export function logViolationsTo(log: LogError): void {
  logError = log;
  counts.clear();
}

/** Counts a violation. `found` has the values that disagree. A lasting violation is logged the 1st, 2nd, 4th, 8th time and so on. */
export function violated(invariant: Invariant, found: object): void {
  const count = (counts.get(invariant) ?? 0) + 1;
  counts.set(invariant, count);
  if (Number.isInteger(Math.log2(count))) logError?.({ invariant, count, ...found }, VIOLATION_MESSAGE);
}

export function violationCount(): number {
  return counts.values().reduce((sum, count) => sum + count, 0);
}
