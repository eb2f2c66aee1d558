/**
 * Runs checkpoints on a Worker. A checkpoint copies and syncs megabytes: on the event loop, one tenant's untar stalls all others for 0.7 s.
 * The Worker starts with the first job. Each open shard has at most one job, which bounds the queue.
 */
import { workerUrl } from "#common/worker-url.ts";
import { type CheckpointJob, CheckpointState } from "./checkpoint-job.ts";

let worker: Bun.Worker | null = null;
/** The unfinished jobs, in order. */
const jobs: { readonly checkpoint: BackgroundCheckpoint; readonly onResponse: () => void }[] = [];

/** The exit terminates the Worker. In a checkpoint, its writes would then succeed without effect (see hookPages), and the WAL would go. */
function endJobs(): void {
  for (const { checkpoint } of jobs.toReversed()) checkpoint.end();
}

function startWorker(): Bun.Worker {
  const started = new Worker(workerUrl("node/metadata/checkpoint/checkpoint-worker.ts")) as Bun.Worker;
  started.addEventListener("message", () => {
    jobs.shift()?.onResponse();
    if (jobs.length === 0) started.unref();
  });
  // The Worker failed to start. Its jobs count as skipped, and the next job retries.
  started.addEventListener("error", () => {
    worker = null;
    process.off("exit", endJobs);
    for (const { onResponse } of jobs.splice(0)) onResponse();
  });
  process.prependListener("exit", endJobs);
  return started;
}

/** A checkpoint of the database at `path`. This process must keep the database open until the checkpoint ends. */
export class BackgroundCheckpoint {
  readonly #state = new Int32Array(new SharedArrayBuffer(Int32Array.BYTES_PER_ELEMENT));
  /** Resolves when end() no longer blocks. */
  readonly finished: Promise<void>;

  constructor(path: string) {
    worker ??= startWorker();
    worker.ref();
    worker.postMessage({ path, state: this.#state } satisfies CheckpointJob);
    this.finished = new Promise((onResponse) => jobs.push({ checkpoint: this, onResponse }));
  }

  /** Cancels a queued checkpoint, or blocks until a running one ends. @returns its final CheckpointState */
  end(): number {
    Atomics.compareExchange(this.#state, 0, CheckpointState.QUEUED, CheckpointState.SKIPPED);
    Atomics.wait(this.#state, 0, CheckpointState.RUNNING);
    return Atomics.load(this.#state, 0);
  }
}
