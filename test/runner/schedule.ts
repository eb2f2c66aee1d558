/** Runs test files concurrently, stops at the first failure, and repeats the few that only timed out. */
import { hasIdleCore } from "./idle-cpu.ts";
import type { RunLog } from "./log.ts";
import type { Job } from "./plan.ts";
import { runFile } from "./run-file.ts";

/** Files that always run at once. CI has two cores. */
const CONCURRENT_FILES_MIN = 2;
/** Many files mostly wait for a timeout, so a third starts while a core is idle. With more, clusters miss their leases when all wake at once. */
const CONCURRENT_FILES_MAX = 3;
/** More timeouts than this in one run are not an accident of a loaded machine. */
const REPEATS_MAX = 2;

export interface Schedule {
  readonly seed: number;
  readonly keepGoing: boolean;
  /** Stops the run from outside. */
  readonly interrupt: AbortSignal;
  /** Watches the machine for a while, and tells whether it could run another file. */
  readonly hasCapacity?: () => Promise<boolean>;
}

/** Starts `jobs` in their order. */
export async function runJobs(jobs: readonly Job[], schedule: Schedule, log: RunLog): Promise<void> {
  const { seed, keepGoing, interrupt, hasCapacity = hasIdleCore } = schedule;
  const failure = new AbortController();
  const abort = AbortSignal.any([interrupt, failure.signal]);
  const unfinished = new Set(jobs);
  const timedOut: Job[] = [];

  async function runOne(job: Job, mayRepeat: boolean): Promise<void> {
    const result = await runFile(job, seed, abort);
    if (result === null) return;
    if (result.verdict === "timeout" && mayRepeat && timedOut.length < REPEATS_MAX) {
      timedOut.push(job);
      log.postpone(result);
      return;
    }
    unfinished.delete(job);
    log.record(result);
    if (result.verdict !== "passed" && !keepGoing) failure.abort();
  }

  const running = new Set<Promise<void>>();
  for (const job of jobs) {
    while (running.size >= CONCURRENT_FILES_MIN) {
      // A file that ends settles with undefined: the measurement then starts again.
      if ((await Promise.race([...running, hasCapacity()])) === true && running.size < CONCURRENT_FILES_MAX) break;
    }
    if (abort.aborted) break;
    const started: Promise<void> = runOne(job, true).finally(() => running.delete(started));
    running.add(started);
  }
  await Promise.all(running);
  for (const job of timedOut) if (!abort.aborted) await runOne(job, false);
  log.notRun(unfinished.size);
}
