/** Splits long reads into steps, each in a time slice of its tenant. */

import type { MaybePromise } from "#common/async/maybe-promise.ts";
import type { StoredRecord } from "#common/protocol/messages.ts";
import type { ShardReads } from "./tables/reads.ts";

/** Bytes that one step of a get reads: half a millisecond. */
const GET_STEP_BYTES = 256 * 1024;
/** A key lookup, even a miss, costs as much as reading this many bytes. */
const SEARCH_BYTES = 1024;

export type Records = (StoredRecord | null)[];

/**
 * Reads a consistent snapshot, GET_STEP_BYTES in each step; null if the records exceed `maxBytes`. If a delta arrives between two steps,
 * the read restarts without yielding. `seq` returns the last delta's number.
 */
export function* recordsOf(
  reads: ShardReads,
  keys: readonly Uint8Array[],
  maxBytes: number,
  seq: () => number,
): Generator<void, Records | null> {
  for (let mayYield = true; ; mayYield = false) {
    const begun = seq();
    const records: Records = [];
    let bytes = 0;
    let stepBytes = 0;
    for (const key of keys) {
      if (stepBytes > GET_STEP_BYTES && mayYield) {
        stepBytes = 0;
        yield;
        if (seq() !== begun) break;
      }
      const record = reads.record(key);
      const length = record?.value.length ?? 0;
      bytes += length;
      stepBytes += SEARCH_BYTES + length;
      if (bytes > maxBytes) return null;
      records.push(record);
    }
    if (records.length === keys.length) return records;
  }
}

/** Runs one step; see SqliteShard. */
type ReadRunner = <T>(read: () => T) => MaybePromise<T>;

/**
 * Runs a read's first step immediately if possible, and each later step in a time slice. Steps see changes made between them. Multi-step
 * reads are serialized: hundreds of half-finished ones would take the memory and the time of all their responses.
 */
export class StepReads {
  readonly #atOnce: ReadRunner;
  readonly #inNextSlice: ReadRunner;
  /** The number of queued or running multi-step reads, and the completion of the last. */
  #long = 0;
  #lastLong: Promise<void> = Promise.resolve();

  constructor(atOnce: ReadRunner, inNextSlice: ReadRunner) {
    this.#atOnce = atOnce;
    this.#inNextSlice = inNextSlice;
  }

  read<T>(begin: () => Iterator<void, T>): MaybePromise<T> {
    const steps = begin();
    const next = (): IteratorResult<void, T> => steps.next();
    if (this.#long > 0) return this.#readLong(next);
    const first = this.#atOnce(next);
    if (!(first instanceof Promise) && first.done === true) return first.value;
    return this.#readLong(next, first);
  }

  async #readLong<T>(next: () => IteratorResult<void, T>, first?: MaybePromise<IteratorResult<void, T>>): Promise<T> {
    const before = this.#lastLong;
    const { promise, resolve } = Promise.withResolvers<void>();
    this.#lastLong = promise;
    this.#long++;
    try {
      await before;
      let step = await (first ?? this.#inNextSlice(next));
      while (step.done !== true) step = await this.#inNextSlice(next);
      return step.value;
    } finally {
      this.#long--;
      resolve();
    }
  }
}
