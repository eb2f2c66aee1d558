/** Samples the counters of the charts, so that a dashboard that has just been opened can draw the last ten minutes. */
import { Ticker } from "#common/async/ticker.ts";
import type { PageCounters, PageSample } from "./page-data.ts";

/** The samples are coarser than an open dashboard's polls, because nobody may ever look at these samples. */
const SAMPLE_EVERY_MS = 10_000;
/** The samples cover ten minutes, the longest span of a chart. */
const SAMPLES_MAX = 60;

export class CounterHistory {
  readonly #samples: { readonly atMs: number; readonly counters: PageCounters }[] = [];
  readonly #ticker: Ticker;

  constructor(counters: () => PageCounters, onError: (error: unknown) => void) {
    const sample = (): void => {
      try {
        this.#samples.push({ atMs: performance.now(), counters: counters() });
        if (this.#samples.length > SAMPLES_MAX) this.#samples.shift();
      } catch (error) {
        onError(error);
      }
    };
    sample();
    this.#ticker = new Ticker(SAMPLE_EVERY_MS, sample);
  }

  /** The samples, oldest first. */
  list(): PageSample[] {
    const nowMs = performance.now();
    return this.#samples.map(({ atMs, counters }) => ({ ageMs: nowMs - atMs, counters }));
  }

  stop(): void {
    this.#ticker.stop();
  }
}
