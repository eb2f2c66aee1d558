/** Remembers the passes over the files that were read last, in bounded memory. */
import { type Forecast, Pass } from "./runs.ts";

/** Runs in each of two generations, at about 100 bytes each. */
const GENERATION_RUNS = 32_768;

/** Bytes that are requested again have left the page cache, or bypass it. They begin a new pass, while the first one may still advance. */
interface Passes {
  readonly first: Pass;
  latest: Pass | null;
}

export class ReadHistory {
  #young = new WeakMap<object, Passes>();
  #old = new WeakMap<object, Passes>();
  #youngRuns = 0;

  /** Records a read of [start, end). Reads with the same `owner` form runs together. */
  add(owner: object, start: number, end: number, fileBytes: number): Forecast {
    const passes = this.#passesOf(owner);
    let pass = passes.first;
    if (pass.hasRead(start, end)) {
      if (passes.latest === null || passes.latest.hasRead(start, end)) passes.latest = new Pass();
      pass = passes.latest;
    }
    const before = pass.runs.length;
    const forecast = pass.add(start, end, fileBytes);
    this.#youngRuns += pass.runs.length - before;
    return forecast;
  }

  #passesOf(owner: object): Passes {
    if (this.#youngRuns >= GENERATION_RUNS) [this.#old, this.#young, this.#youngRuns] = [this.#young, new WeakMap(), 0];
    let passes = this.#young.get(owner);
    if (passes === undefined) {
      passes = this.#old.get(owner) ?? { first: new Pass(), latest: null };
      this.#young.set(owner, passes);
      this.#youngRuns += passes.first.runs.length + (passes.latest?.runs.length ?? 0);
    }
    return passes;
  }
}
