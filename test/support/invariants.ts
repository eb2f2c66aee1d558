/** A violated invariant (src/common/metrics/invariants.ts) changes no result at first, so tests look for it in the logs. */
import { logViolationsTo, VIOLATION_MESSAGE, violationCount } from "#common/metrics/invariants.ts";

/** @throws Error with the first such line */
export function requireInvariants(log: string): void {
  if (log.includes(VIOLATION_MESSAGE)) throw new Error(log.split("\n").find((line) => line.includes(VIOLATION_MESSAGE)));
}

const violations: object[] = [];

/** Starts to count the violations in this process. A test that causes one on purpose calls `logViolationsTo`, which resets the count. */
export function watchViolations(): void {
  violations.length = 0;
  logViolationsTo((fields) => violations.push(fields));
}

/** Fails a test whose own process has violated an invariant, as a unit test's node or filesystem can. */
export function checkViolationsOfTest(): void {
  const count = violationCount();
  const found = Bun.inspect(violations);
  watchViolations();
  if (count > 0) throw new Error(`${VIOLATION_MESSAGE}: ${count} times, ${found}`);
}
