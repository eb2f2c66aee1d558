/** Splits long work on the main thread into time slices, so that requests, timers and signals are served in between. */
import { setImmediate as nextTurn } from "node:timers/promises";

/** The delay that a request can tolerate. Yielding this often costs nothing measurable. */
const SLICE_MS = 5;

/** The users of one instance share a slice of each turn of the event loop. */
export class TimeSlices {
  readonly #signal: AbortSignal | undefined;
  #pause: Promise<void> | undefined;
  #endMs = 0;

  constructor(signal?: AbortSignal) {
    this.#signal = signal;
  }

  /** Await it before each small step. @throws the signal's reason */
  pause(): Promise<void> | undefined {
    this.#signal?.throwIfAborted();
    if (performance.now() < this.#endMs) return undefined;
    this.#pause ??= this.#nextSlice();
    return this.#pause;
  }

  async #nextSlice(): Promise<void> {
    await nextTurn();
    this.#pause = undefined;
    this.#endMs = performance.now() + SLICE_MS;
    this.#signal?.throwIfAborted();
  }
}
