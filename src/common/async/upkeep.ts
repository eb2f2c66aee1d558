/** A check of files that a cleaner may delete. It runs periodically and on demand, one at a time, so a hung disk blocks only one thread. */
import { Ticker } from "./ticker.ts";
import { withTimeout } from "./timeout.ts";

/** Commands ask for a check, so the period only limits how long an unobserved mount does without its files. */
const PERIOD_MS = 10_000;
/** A command waits at most this long for a check, whose disk may hang. */
const WAIT_MS = 1_000;

export class Upkeep implements Disposable {
  readonly #check: () => Promise<void>;
  readonly #ticker = new Ticker(PERIOD_MS, () => void this.run());
  #running: Promise<void> | null = null;

  /** `check` must not reject. */
  constructor(check: () => Promise<void>) {
    this.#check = check;
  }

  /** Starts a check unless one runs. Resolves when that has ended, or has taken too long. */
  run(): Promise<void> {
    this.#running ??= withTimeout(
      this.#check().finally(() => {
        this.#running = null;
      }),
      WAIT_MS,
    );
    return this.#running;
  }

  [Symbol.dispose](): void {
    this.#ticker.stop();
  }
}
