/**
 * Decides whether the request loop lets small reads gather before it handles them. On busy CPUs each wake-up finds the caches filled by
 * others, so handling more at once saves 10 to 30% of the loop's time. The readers lose nothing, because the CPUs limit them. With a CPU
 * to spare, the delay would only slow them down.
 */
import { runQueueWaitMs } from "#common/process/system/run-queue-wait.ts";
import { type SpinSettings, WAITED_PART_MAX } from "./adaptive-spin.ts";

/** About a time slice, which the loop might wait for a CPU anyway. */
const GATHER_MS = 2;
/** The time between two decisions: ten gatherings. */
const PERIOD_MS = 20;

export class Gathering {
  readonly #settings: SpinSettings;
  /** When the current period began, and the run queue wait at that time. */
  #sinceMs: number;
  #waitedBeforeMs: number;
  /** In this period. The loop cannot wait for a CPU meanwhile. */
  #gatheredMs = 0;
  #isCrowded = false;

  constructor(settings: SpinSettings = { waitedMs: runQueueWaitMs, nowMs: () => performance.now() }) {
    this.#settings = settings;
    this.#sinceMs = settings.nowMs();
    this.#waitedBeforeMs = settings.waitedMs();
  }

  /** Call it before each wait with many small reads in flight. Returns how long to sleep first. */
  nextMs(): number {
    const nowMs = this.#settings.nowMs();
    if (nowMs - this.#sinceMs >= PERIOD_MS) this.#decide(nowMs);
    const ms = this.#isCrowded ? GATHER_MS : 0;
    this.#gatheredMs += ms;
    return ms;
  }

  #decide(nowMs: number): void {
    const waitedMs = this.#settings.waitedMs();
    this.#isCrowded = waitedMs - this.#waitedBeforeMs > WAITED_PART_MAX * (nowMs - this.#sinceMs - this.#gatheredMs);
    this.#sinceMs = nowMs;
    this.#waitedBeforeMs = waitedMs;
    this.#gatheredMs = 0;
  }
}
