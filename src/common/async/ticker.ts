/** A repeating timer for housekeeping. It fires at multiples of its period, so that all of them together wake an idle process once. */

/** A timer can fire this much early, and must not fire for the same multiple again. */
const EARLY_MS = 2;

export class Ticker {
  readonly #onTick: () => void;
  readonly #periodMs: () => number;
  readonly #keepsAlive: boolean;
  #timer: Timer | null;

  /** A function as `periodMs` is asked at each tick. The first tick comes within one period. `keepsAlive`: the process does not exit. */
  constructor(periodMs: number | (() => number), onTick: () => void, { keepsAlive = false } = {}) {
    this.#onTick = onTick;
    this.#periodMs = typeof periodMs === "number" ? () => periodMs : periodMs;
    this.#keepsAlive = keepsAlive;
    this.#timer = this.#schedule();
  }

  /** Call it when the period has become shorter. */
  reschedule(): void {
    if (this.#timer === null) return;
    clearTimeout(this.#timer);
    this.#timer = this.#schedule();
  }

  stop(): void {
    if (this.#timer !== null) clearTimeout(this.#timer);
    this.#timer = null;
  }

  #schedule(): Timer {
    const periodMs = this.#periodMs();
    const timer = setTimeout(this.#tick, Math.ceil(periodMs + EARLY_MS - ((performance.now() + EARLY_MS) % periodMs)));
    return this.#keepsAlive ? timer : timer.unref();
  }

  readonly #tick = (): void => {
    this.#timer = this.#schedule();
    this.#onTick();
  };
}
