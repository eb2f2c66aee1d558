/** Runs one job for each key at a time, and repeats it until it succeeds. A job reads the present state itself, so requests can merge. */
import { type Backoff, backoffMs } from "#common/async/backoff.ts";
import { pause } from "#common/async/pause.ts";
import { Slots } from "#common/async/slots.ts";

/** The backoff equals csi-provisioner's. */
const RETRY: Backoff = { firstMs: 1_000, maxMs: 300_000 };
/** Jobs at once. More would only wait at the API server, and delay the renewal of the Lease. */
const JOBS_MAX = 8;

export interface Turn {
  /** Aborted by `interrupt`, and when the queue stops. */
  readonly stop: AbortSignal;
  /** Lets another job start. A job that will take long calls it. */
  freeSlot(): void;
}

/** Resolves to false if it must be repeated, and never rejects. */
export type Job = (turn: Turn) => Promise<boolean>;

interface Entry {
  /** Whether the job was requested after its run had started. */
  isDue: boolean;
  run: AbortController;
  retryPause: AbortController;
}

export class WorkQueue {
  readonly #entries = new Map<string, Entry>();
  readonly #slots = new Slots(JOBS_MAX);
  readonly #stop: AbortSignal;

  constructor(stop: AbortSignal) {
    this.#stop = stop;
  }

  /** A key must always have the same job. A job that waits for its retry starts at once. */
  request(key: string, job: Job): void {
    const known = this.#entries.get(key);
    if (known !== undefined) {
      known.isDue = true;
      known.retryPause.abort();
      return;
    }
    const entry = { isDue: true, run: new AbortController(), retryPause: new AbortController() };
    this.#entries.set(key, entry);
    void this.#repeat(key, entry, job);
  }

  interrupt(key: string): void {
    this.#entries.get(key)?.run.abort();
  }

  async #repeat(key: string, entry: Entry, job: Job): Promise<void> {
    for (let failures = 0; entry.isDue;) {
      const freeSlot = await this.#takeSlot().catch(() => null);
      if (freeSlot === null) break;
      Object.assign(entry, { isDue: false, run: new AbortController(), retryPause: new AbortController() });
      const isDone = await job({ stop: AbortSignal.any([this.#stop, entry.run.signal]), freeSlot });
      freeSlot();
      if (isDone) continue;
      await pause(backoffMs(RETRY, failures++), AbortSignal.any([this.#stop, entry.retryPause.signal]));
      entry.isDue = true;
    }
    this.#entries.delete(key);
  }

  /** Resolves to a function that frees the slot, and can be called again. Rejects when the queue stops. */
  async #takeSlot(): Promise<() => void> {
    await this.#slots.take(this.#stop);
    const held = new DisposableStack();
    held.defer(this.#slots.give);
    return () => held.dispose();
  }
}
