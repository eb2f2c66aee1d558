/** Decides whether a test file passed, failed, or only ran out of time. */
import { DeadlineError } from "../support/deadline.ts";
import type { Counts, Failure, Report } from "./junit.ts";

/** "timeout": nothing but a time limit went wrong. Only such a file may be repeated. */
export type Verdict = "passed" | "timeout" | "failed";

export interface Judgement {
  readonly verdict: Verdict;
  readonly counts: Counts;
  /** Faults that no single test reports. */
  readonly notes: readonly string[];
}

export interface Observation {
  readonly report: Report | null;
  readonly output: string;
  readonly status: number;
  readonly signal: string | number | null;
  /** The runner stopped the file at its time limit. */
  readonly overran: boolean;
  readonly leftMounts: readonly string[];
  readonly leftProcesses: readonly string[];
}

/** Bun's JUnit report omits errors thrown outside a test. Its console output has each one below this banner. */
const UNHANDLED_ERROR = /^# Unhandled error between tests\n-+\n([\s\S]*?)^-{10,}$/gm;
const FAILED_TEST = /^\(fail\) /m;
const FAILED_EXPECTATION = /^error: expect\(/m;
/** late-failures.ts prints this before every failed expectation of an asynchronous test. */
export const EXPECTATION_MARK = "# Failed expectation: ";

/** The product's own timeouts are named TimeoutError too. They are results, and have other messages than Bun's. */
function isBunTimeout({ type, message }: Failure): boolean {
  return type === "TimeoutError" && message === "test timed out";
}

function isDeadline({ type }: Failure): boolean {
  return type === DeadlineError.name;
}

/**
 * Bun kills the child processes of a test that timed out and lets its body run on, which then throws outside any test. That is a
 * consequence of the timeout, unless it is a failed expectation.
 */
function hasUnhandledFault({ output, report }: Observation): boolean {
  const firstTimeoutAt = report?.failures.some(isBunTimeout) ? output.search(FAILED_TEST) : output.length;
  return [...output.matchAll(UNHANDLED_ERROR)].some((error) => error.index < firstTimeoutAt || FAILED_EXPECTATION.test(error[1] ?? ""));
}

function faultsOutsideTests(seen: Observation, { passed, failed, skipped }: Counts): string[] {
  const notes: string[] = [];
  if (seen.signal !== null) notes.push(`killed by ${seen.signal}`);
  else if (passed + failed + skipped === 0) notes.push(`exit status ${seen.status}, and no test is reported`);
  else if (hasUnhandledFault(seen)) notes.push("an error was thrown outside any test");
  else if (seen.status !== 0 && failed + skipped === 0) notes.push(`exit status ${seen.status}, although no test failed`);
  notes.push(...seen.leftMounts.map((path) => `left mounted: ${path}`), ...seen.leftProcesses.map((command) => `left running: ${command}`));
  return notes;
}

export function judge(seen: Observation): Judgement {
  if (seen.overran) {
    // A stopped file writes no report, so the type of an earlier failure is unknown.
    const verdict = FAILED_TEST.test(seen.output) || hasUnhandledFault(seen) ? "failed" : "timeout";
    return { verdict, counts: { passed: 0, failed: 1, skipped: 0 }, notes: ["stopped at the time limit for one file"] };
  }
  const { passed, failed, skipped, failures } = seen.report ?? { passed: 0, failed: 0, skipped: 0, failures: [] };
  const counts = { passed, failed, skipped };
  const notes = faultsOutsideTests(seen, counts);
  if (notes.length > 0) return { verdict: "failed", counts: { ...counts, failed: failed + 1 }, notes };
  if (failed + skipped === 0) return { verdict: "passed", counts, notes };
  const onlyTimeouts = skipped === 0 && failures.length >= failed && failures.every((each) => isBunTimeout(each) || isDeadline(each));
  if (onlyTimeouts && seen.output.includes(EXPECTATION_MARK))
    return { verdict: "failed", counts, notes: ["an expectation failed outside any test, after its own had timed out"] };
  return { verdict: onlyTimeouts ? "timeout" : "failed", counts, notes };
}
