/** The output of a run: a line for each result as it arrives, and the summary. */
import type { Result } from "./run-file.ts";
import type { Times } from "./times.ts";

/** Lines of Bun's output that say why a test failed. The summary repeats them, because CI shows only the end of a long log. */
const WHY_LINES = /^(\(fail\)|\w*[eE]rror:|\+ |Expected|Received| +at .*\.test\.ts).{0,200}/gm;
const WHY_LINES_MAX = 8;
const SLOWEST_SHOWN = 15;

function why({ notes, output }: Result): string[] {
  return [...notes, ...(output.match(WHY_LINES) ?? []).slice(0, WHY_LINES_MAX)].map((line) => `    ${line}`);
}

export class RunLog {
  readonly #seed: number;
  readonly #print: (line: string) => void;
  readonly #results: Result[] = [];
  #notRun = 0;

  constructor(seed: number, print: (line: string) => void) {
    this.#seed = seed;
    this.#print = print;
    print(`KISEKI_TEST_SEED=${seed}`);
  }

  record(result: Result): void {
    this.#results.push(result);
    if (!result.hasPassed) this.#printOutput(result);
    this.#print(`${result.hasPassed ? "ok  " : "FAIL"} ${result.name}  (${result.counts.passed} passed, ${result.seconds.toFixed(1)} s)`);
    if (result.remark !== undefined) this.#print(`     ${result.remark}`);
  }

  /** The times of the results that passed. A failure may have ended early, or waited for a time limit. */
  get times(): Times {
    return new Map(this.#results.filter(({ hasPassed }) => hasPassed).map((result) => [result.name, result]));
  }

  /** The run stopped before `count` files had a result. */
  notRun(count: number): void {
    this.#notRun = count;
  }

  /** Prints the summary, whose last line is "N passed, N failed". Returns whether the run passed. */
  finish(remark?: string): boolean {
    const slowest = this.#results.toSorted((a, b) => b.seconds - a.seconds).slice(0, SLOWEST_SHOWN);
    this.#print("\nslowest:");
    for (const { name, seconds } of slowest) this.#print(`${seconds.toFixed(0).padStart(6)} s  ${name}`);
    this.#print(`\nKISEKI_TEST_SEED=${this.#seed} repeats this run's random choices`);

    const failures = this.#results.filter(({ hasPassed }) => !hasPassed);
    for (const result of failures) {
      this.#print([`${result.name}: ${result.counts.failed} failed, ${result.counts.skipped} skipped`, ...why(result)].join("\n"));
    }
    if (this.#notRun > 0) this.#print(`stopped early; test files without a result: ${this.#notRun}`);

    const passed = this.#results.reduce((sum, { counts }) => sum + counts.passed, 0);
    // A skipped test counts as failed, and so does a run that was interrupted.
    const failedTests = failures.reduce((sum, { counts }) => sum + counts.failed + counts.skipped, 0);
    const failed = this.#notRun > 0 ? Math.max(failedTests, 1) : failedTests;
    if (remark !== undefined) this.#print(remark);
    this.#print(`${passed} passed, ${failed} failed`);
    return failed === 0 && passed > 0;
  }

  #printOutput({ name, output, notes }: Result): void {
    if (output !== "") this.#print(output.trimEnd());
    for (const note of notes) this.#print(`${name}: ${note}`);
  }
}
