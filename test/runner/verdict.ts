/** Decides whether a test file has passed. */
import type { Counts } from "./junit.ts";

export interface Judgement {
  readonly hasPassed: boolean;
  readonly counts: Counts;
  /** Faults that no single test reports. */
  readonly notes: readonly string[];
}

export interface Observation {
  /** null: the file has written no report. */
  readonly report: Counts | null;
  readonly output: string;
  readonly status: number;
  readonly signal: string | number | null;
  /** The runner stopped the file at its time limit. */
  readonly overran: boolean;
  readonly leftMounts: readonly string[];
  readonly leftProcesses: readonly string[];
}

/** Bun's JUnit report omits errors thrown outside a test. Its console output has each one below this banner. */
const UNHANDLED_ERROR = /^# Unhandled error between tests$/m;

function faultsOutsideTests(seen: Observation, { passed, failed, skipped }: Counts): string[] {
  if (seen.overran) return ["stopped at the time limit for one file"];
  const notes: string[] = [];
  if (seen.signal !== null) notes.push(`killed by ${seen.signal}`);
  else if (passed + failed + skipped === 0) notes.push(`exit status ${seen.status}, and no test is reported`);
  else if (UNHANDLED_ERROR.test(seen.output)) notes.push("an error was thrown outside any test");
  else if (seen.status !== 0 && failed + skipped === 0) notes.push(`exit status ${seen.status}, although no test failed`);
  notes.push(...seen.leftMounts.map((path) => `left mounted: ${path}`), ...seen.leftProcesses.map((command) => `left running: ${command}`));
  return notes;
}

export function judge(seen: Observation): Judgement {
  const counts = seen.report ?? { passed: 0, failed: 0, skipped: 0 };
  const notes = faultsOutsideTests(seen, counts);
  if (notes.length > 0) return { hasPassed: false, counts: { ...counts, failed: counts.failed + 1 }, notes };
  return { hasPassed: counts.failed + counts.skipped === 0, counts, notes };
}
