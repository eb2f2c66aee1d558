/**
 * Decides whether the request loop busy-polls before it sleeps. On a CPU of its own, spinning saves a wake-up per request. On a shared one,
 * it takes the time from the application. So the loop spins for as long as it rarely waits for a CPU and nearly all spins find work.
 * Otherwise it pauses, and for longer after each failed attempt.
 *
 * Throughput is no basis for this decision: it varies more between two time slices than spinning changes it.
 */
import { runQueueWaitMs } from "#common/process/system/run-queue-wait.ts";

/** The time between two decisions: a few hundred requests of a sequential application. */
const PERIOD_MS = 10;
/** With the longest pause, failed attempts spin for 2% of the time. */
const PAUSE_MAX_MS = 640;
/** The CPU counts as shared above this part of the time on the run queue: half of what a busy neighbour causes. The JIT compiler causes less. */
const WAITED_PART_MAX = 1 / 4;
/**
 * The cost of a spin that finds nothing, in saved wake-ups of 25 us. The kernel may have woken the application on the loop's own CPU, where
 * it waits for all 200 us of the spin. The loop's run queue wait does not show that.
 */
const FAILURE_COST = 8;
/** A period ends early below this balance, that is at its third failure unless successes have paid for it. */
const BALANCE_MIN = -20;

interface SpinSettings {
  /** The thread's total run queue wait, in milliseconds. If it stays 0, the outcomes of the spins alone decide. */
  readonly waitedMs: () => number;
  readonly nowMs: () => number;
}

export class AdaptiveSpin {
  readonly #waitedMs: () => number;
  readonly #nowMs: () => number;
  #isSpinning = false;
  /** When the current period or pause began, the run queue wait at that time, and when it ends. */
  #sinceMs: number;
  #waitedBeforeMs: number;
  #untilMs: number;
  /** The wake-ups that this period has saved, minus the cost of its failures. */
  #balance = 0;
  #pauseMs = PERIOD_MS;

  constructor({ waitedMs, nowMs }: SpinSettings = { waitedMs: runQueueWaitMs, nowMs: () => performance.now() }) {
    this.#waitedMs = waitedMs;
    this.#nowMs = nowMs;
    this.#sinceMs = nowMs();
    this.#untilMs = this.#sinceMs;
    this.#waitedBeforeMs = waitedMs();
  }

  /** Call it before each wait. */
  maySpin(): boolean {
    const nowMs = this.#nowMs();
    if (nowMs >= this.#untilMs) this.#decide(nowMs);
    return this.#isSpinning;
  }

  /** Records the outcome of a spin. */
  spun(hasFoundWork: boolean): void {
    this.#balance += hasFoundWork ? 1 : -FAILURE_COST;
    if (this.#balance < BALANCE_MIN) this.#untilMs = this.#nowMs();
  }

  #decide(nowMs: number): void {
    const waitedMs = this.#waitedMs();
    const isCrowded = waitedMs - this.#waitedBeforeMs > WAITED_PART_MAX * (nowMs - this.#sinceMs);
    // After an idle time, earlier failures say nothing about the new workload.
    const wasIdle = nowMs - this.#untilMs > PAUSE_MAX_MS / 2;
    if (wasIdle) this.#pauseMs = PERIOD_MS;
    const wasSpinning = this.#isSpinning && !wasIdle;
    this.#isSpinning = !isCrowded && (!wasSpinning || this.#balance > 0);
    if (wasSpinning) this.#pauseMs = this.#isSpinning ? Math.max(this.#pauseMs / 2, PERIOD_MS) : Math.min(this.#pauseMs * 2, PAUSE_MAX_MS);
    this.#untilMs = nowMs + (wasSpinning && !this.#isSpinning ? this.#pauseMs : PERIOD_MS);
    this.#sinceMs = nowMs;
    this.#waitedBeforeMs = waitedMs;
    this.#balance = 0;
  }
}
