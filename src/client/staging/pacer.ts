/** Splits long work on the main thread into time slices, so that FUSE requests are served in between. */
import { setImmediate } from "node:timers/promises";

/** The delay that a request can tolerate. Yielding this often costs nothing measurable. */
const SLICE_MS = 5;

export class Pacer {
  readonly #signal: AbortSignal;
  #sliceEndMs = 0;

  constructor(signal: AbortSignal) {
    this.#signal = signal;
  }

  /** Await it before each small step. @throws the signal's reason */
  async pace(): Promise<void> {
    if (performance.now() >= this.#sliceEndMs) {
      await setImmediate();
      this.#sliceEndMs = performance.now() + SLICE_MS;
    }
    this.#signal.throwIfAborted();
  }
}
