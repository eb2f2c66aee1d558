/**
 * Stages a volume's datasets before its first pod starts. The kubelet gives a call two minutes and then repeats it, so the staging runs in
 * the background, and each call waits for a part of it. The mount keeps the fetched data, so another plugin resumes where this one stopped.
 */

import { posix } from "node:path";
import { withoutPoolIds } from "#client/cache/kept/hide-ids.ts";
import { type ControlClient, ControlUnreachable } from "#client/control/client.ts";
import type { ReportedProgress, StageEvent } from "#client/control/control.ts";
import type { ReportedDataset } from "#client/control/stats.ts";
import { type Backoff, backoffMs } from "#common/async/backoff.ts";
import { withTimeout } from "#common/async/timeout.ts";
import { ExitStatus } from "#common/process/failure.ts";
import { Code, StatusError, statusOf } from "../grpc/status.ts";
import type { Events } from "./events.ts";
import type { VolumeRecord } from "./records.ts";

/** The kubelet shows a call's error as an event, but only its own timeout if the call is still running. */
const WAIT_MS = 90_000;
/** The delay between events doubles, so that a short staging shows progress and a long one spares the API server. */
const EVENT_DELAY: Backoff = { firstMs: 5_000, maxMs: 60_000 };

/** Creates a function that describes the progress of one dataset. It gets every report, for the rate. */
export type ProgressFormat = () => (progress: ReportedProgress) => string;

interface Job {
  readonly stop: AbortController;
  /** Resolves to the failure, or null. */
  readonly done: Promise<StatusError | null>;
  readonly state: { text: string };
}

/** A failure of the staging, with a code that tells whether a later attempt can resume it. */
function failureOf({ reason, message: full, exitStatus }: Extract<StageEvent, { type: "failed" }>["error"]): StatusError {
  // The pod's author sees the message.
  const message = withoutPoolIds(full);
  if (reason === "capacity")
    return new StatusError(
      Code.resourceExhausted,
      `${message}; the chart's plugin.cacheMax (--cache-max) also limits all volumes together, and plugin.inlineCacheMax an inline volume`,
    );
  if (reason === "not_found") return new StatusError(Code.notFound, `attribute stage: ${message}`);
  const isPassing = reason === "busy" || reason === "cancelled" || exitStatus === ExitStatus.unreachable;
  return new StatusError(isPassing ? Code.unavailable : Code.failedPrecondition, message);
}

const interrupted = (cause?: unknown): StatusError =>
  new StatusError(Code.unavailable, "staging was interrupted by a restart or the end of the mount; the next attempt resumes it", { cause });

/** The mount names a dataset from the namespace's root, and a volume from its subdir. */
export function nameInMount({ subdir }: VolumeRecord, path: string): string {
  return posix.resolve(subdir, `.${path}`);
}

export class Datasets {
  readonly #events: Events;
  readonly #format: ProgressFormat;
  readonly #jobs = new Map<string, Job>();

  constructor(events: Events, format: ProgressFormat) {
    this.#events = events;
    this.#format = format;
  }

  /**
   * Resolves when all of `paths` are staged.
   * @throws StatusError: deadlineExceeded while the staging continues
   */
  async untilStaged(volume: VolumeRecord, paths: readonly string[], control: ControlClient, signal: AbortSignal): Promise<void> {
    if (paths.length === 0) return;
    signal.throwIfAborted();
    const job = this.#jobs.get(volume.id) ?? this.#start(volume, paths, control);
    const aborted = new Promise<"late">((resolve) => signal.addEventListener("abort", () => resolve("late")));
    const outcome = await withTimeout(Promise.race([job.done, aborted]), WAIT_MS, () => "late" as const);
    if (outcome === "late") throw new StatusError(Code.deadlineExceeded, `${job.state.text}; the pod starts when that is complete`);
    if (this.#jobs.get(volume.id) === job) this.#jobs.delete(volume.id);
    if (outcome !== null) throw outcome;
  }

  /** Stages datasets again for running pods, which do not wait: a long outage or a kill of the mount wipes its datasets. */
  restage(volume: VolumeRecord, paths: readonly string[], control: ControlClient): void {
    if (paths.length > 0 && !this.#jobs.has(volume.id)) this.#start(volume, paths, control);
  }

  stop(id: string): void {
    this.#jobs.get(id)?.stop.abort();
    this.#jobs.delete(id);
  }

  #start(volume: VolumeRecord, paths: readonly string[], control: ControlClient): Job {
    const [stop, state] = [new AbortController(), { text: "staging" }];
    const done = this.#stageAll(volume, paths, control, stop.signal, state).then(
      () => null,
      (error: unknown) => (stop.signal.aborted || error instanceof ControlUnreachable ? interrupted(error) : statusOf(error)),
    );
    const job = { stop, done, state };
    this.#jobs.set(volume.id, job);
    // A lasting failure is kept until a call has reported it. Otherwise the next call asks the mount again.
    void done.then((failure) => {
      if ((failure === null || failure.code === Code.unavailable) && this.#jobs.get(volume.id) === job) this.#jobs.delete(volume.id);
    });
    return job;
  }

  async #stageAll(
    volume: VolumeRecord,
    paths: readonly string[],
    control: ControlClient,
    stop: AbortSignal,
    state: Job["state"],
  ): Promise<void> {
    const isStaged = (dataset: ReportedDataset): boolean => dataset.state === "complete";
    const staged = new Set((await control.status()).datasets.filter(isStaged).map(({ path }) => path));
    for (const path of paths) {
      const name = nameInMount(volume, path);
      if (!staged.has(name)) await this.#stage(volume, path, control.stage({ path: name }, stop), state);
    }
  }

  async #stage(volume: VolumeRecord, path: string, reports: AsyncIterable<StageEvent>, state: Job["state"]): Promise<void> {
    const describe = this.#format();
    state.text = `staging ${path}`;
    this.#events.send(volume, "Staging", state.text);
    let [sent, sentMs, progress] = [0, performance.now(), ""];
    for await (const report of reports) {
      if (report.type === "failed") throw failureOf(report.error);
      if (report.type === "done") return this.#events.send(volume, "Staged", `staged ${path}: ${progress}`);
      progress = describe(report.progress);
      state.text = `staging ${path}: ${progress}`;
      if (performance.now() - sentMs < backoffMs(EVENT_DELAY, sent)) continue;
      this.#events.send(volume, "Staging", state.text);
      [sent, sentMs] = [sent + 1, performance.now()];
    }
    throw interrupted();
  }
}
