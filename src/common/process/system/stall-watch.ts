/** Gives each call on a cache disk a deadline. A system call cannot be cancelled, so an overdue one continues without its caller. */

/** The deadline is far above the latency of a busy hard disk, and below what applications take for a hang. */
const DEADLINE_TICKS = 10;
/** Ticks are counted in place of time, so that a suspended process does not blame its disk. */
const TICK_MS = 500;
export const DISK_DEADLINE_MS = DEADLINE_TICKS * TICK_MS;

/** The call may still use its memory, which must therefore not be used for anything else. */
export class DiskStallError extends Error {
  override readonly name = "DiskStallError";

  constructor() {
    super(`the cache disk has not responded for ${DISK_DEADLINE_MS / 1_000} s`);
  }
}

export interface StallWatchOptions {
  /** Limits the total weight of the calls in flight: the memory or the threads that a stall takes away. */
  readonly weightMax: number;
  onStall(): void;
  /** All calls that were in flight have finished. */
  onResponsive(): void;
}

interface Call {
  readonly weight: number;
  startedAtTick: number;
  start(): void;
  reject(error: Error): void;
}

export class StallWatch {
  readonly #options: StallWatchOptions;
  readonly #running = new Set<Call>();
  readonly #queued = new Set<Call>();
  #weight = 0;
  #tick = 0;
  #timer: Timer | null = null;
  #isStalled = false;

  constructor(options: StallWatchOptions) {
    this.#options = options;
  }

  /**
   * Runs `work` once its weight fits. Rejects with DiskStallError when any call is overdue. `work` has then started, or never
   * will.
   */
  run<T>(weight: number, work: () => Promise<T>): Promise<T> {
    return new Promise((resolve, reject) => {
      const ending =
        <V>(settle: (value: V) => void) =>
        (value: V): void => {
          settle(value);
          this.#ended(call);
        };
      const start = (): void => void work().then(ending(resolve), ending(reject));
      const call: Call = { weight, startedAtTick: 0, start, reject };
      if (this.#queued.size === 0 && this.#fits(call)) this.#start(call);
      else this.#queued.add(call);
    });
  }

  #fits({ weight }: Call): boolean {
    return this.#running.size === 0 || this.#weight + weight <= this.#options.weightMax;
  }

  #start(call: Call): void {
    this.#running.add(call);
    this.#weight += call.weight;
    call.startedAtTick = this.#tick;
    this.#timer ??= setInterval(() => this.#check(), TICK_MS).unref();
    call.start();
  }

  #ended(call: Call): void {
    this.#running.delete(call);
    this.#weight -= call.weight;
    if (this.#isStalled && this.#running.size === 0) {
      this.#isStalled = false;
      this.#options.onResponsive();
    }
    for (const next of this.#queued) {
      if (!this.#fits(next)) return;
      this.#queued.delete(next);
      this.#start(next);
    }
  }

  #check(): void {
    this.#tick++;
    const [oldest] = this.#running;
    if (oldest !== undefined && this.#tick - oldest.startedAtTick < DEADLINE_TICKS) return;
    if (this.#timer !== null) clearInterval(this.#timer);
    this.#timer = null;
    if (oldest === undefined) return;
    this.#isStalled = true;
    this.#options.onStall();
    for (const call of [...this.#running, ...this.#queued]) call.reject(new DiskStallError());
    this.#queued.clear();
  }
}
