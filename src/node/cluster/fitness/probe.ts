/** Runs one check at a time, and counts for how long it has not succeeded. The unit is a tick of self-check.ts. */

import { discard } from "#common/discard.ts";

/** A check that is still running after this many ticks is a symptom. */
const SLOW_TICKS = 2;

export class Probe {
  readonly #check: () => Promise<unknown>;
  #running: Promise<void> | null = null;
  #runningTicks = 0;
  #hasFailed = false;
  #badTicks = 0;

  constructor(check: () => Promise<unknown>) {
    this.#check = check;
  }

  /** Whether the last check has failed, or the current one is slow. */
  get isAiling(): boolean {
    return this.#hasFailed || this.#runningTicks >= SLOW_TICKS;
  }

  /** The punctual ticks for which checks have hung or failed. A late tick shows a lack of CPU time, which delays any check. */
  get badTicks(): number {
    return this.#badTicks;
  }

  tick(isPunctual: boolean): void {
    if (this.#running !== null) this.#runningTicks++;
    if (isPunctual && (this.#running !== null || this.#hasFailed)) this.#badTicks++;
  }

  /** Starts a check unless one is running. It resolves when the check ends, and never rejects. */
  run(): Promise<void> {
    this.#running ??= this.#check().then(
      () => this.#end(false),
      (error: unknown) => {
        discard(error);
        this.#end(true);
      },
    );
    return this.#running;
  }

  #end(hasFailed: boolean): void {
    this.#running = null;
    this.#runningTicks = 0;
    this.#hasFailed = hasFailed;
    if (!hasFailed) this.#badTicks = 0;
  }
}
