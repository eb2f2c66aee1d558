/** Runs test files concurrently, and stops at the first failure. */
import { availableParallelism, totalmem } from "node:os";
import { hasIdleCpu } from "./idle-cpu.ts";
import type { RunLog } from "./log.ts";
import type { Job } from "./plan.ts";
import { type RunOptions, runFile } from "./run-file.ts";

/** A file keeps a node and a mount busy. Even two cores run three files, because each file waits for about half of its time. */
const CORES_PER_FILE = 2;
const FILES_MIN = 3;
/** The memory of a test guest. */
const BYTES_PER_FILE = 4 * 2 ** 30;
/** Many files mostly wait for a timeout. With more than this, clusters miss their leases when all wake at once. */
const IDLE_FACTOR = 1.5;

export interface Concurrency {
  /** Files that always run at once, including a background file. */
  readonly always: number;
  /** Files that run at once while the machine has CPU time to spare. */
  readonly whileIdle: number;
}

export interface Schedule extends RunOptions {
  readonly keepGoing: boolean;
  /** Stops the run from outside. */
  readonly interrupt: AbortSignal;
  readonly concurrency?: Concurrency;
  /** Watches the machine for a while, and tells whether it could run another file. */
  readonly hasCapacity?: () => Promise<boolean>;
}

export function concurrencyFor(cores: number, memoryBytes: number): Concurrency {
  const always = Math.max(FILES_MIN, Math.floor(Math.min(cores / CORES_PER_FILE, memoryBytes / BYTES_PER_FILE)));
  return { always, whileIdle: Math.ceil(always * IDLE_FACTOR) };
}

/** Aborted when this process is asked to stop. */
export function interruptSignal(): AbortSignal {
  const interrupt = new AbortController();
  for (const signal of ["SIGINT", "SIGTERM", "SIGHUP"]) process.on(signal, () => interrupt.abort());
  return interrupt.signal;
}

/** Starts `jobs` in their order. */
export async function runJobs(jobs: readonly Job[], schedule: Schedule, log: RunLog): Promise<void> {
  const { keepGoing, interrupt, hasCapacity = hasIdleCpu } = schedule;
  const { always, whileIdle } = schedule.concurrency ?? concurrencyFor(availableParallelism(), totalmem());
  const failure = new AbortController();
  const abort = AbortSignal.any([interrupt, failure.signal]);
  let unfinished = jobs.length;

  async function runOne(job: Job): Promise<void> {
    const result = await runFile(job, schedule, abort);
    if (result === null) return;
    unfinished--;
    log.record(result);
    if (!result.hasPassed && !keepGoing) failure.abort();
  }

  async function runBackground(): Promise<void> {
    for (const job of jobs) if (job.isBackground && !abort.aborted) await runOne(job);
  }

  const running = new Set<Promise<void>>();
  function track(work: Promise<void>): void {
    const tracked: Promise<void> = work.finally(() => running.delete(tracked));
    running.add(tracked);
  }

  track(runBackground());
  for (const job of jobs.filter(({ isBackground }) => !isBackground)) {
    while (running.size >= always) {
      // A file that ends settles with undefined: the measurement then starts again.
      if ((await Promise.race([...running, hasCapacity()])) === true && running.size < whileIdle) break;
    }
    if (abort.aborted) break;
    track(runOne(job));
  }
  await Promise.all(running);
  log.notRun(unfinished);
}
