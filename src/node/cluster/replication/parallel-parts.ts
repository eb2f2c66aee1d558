/**
 * Limits the parts of entries that a node sends to etcd in parallel, for all its tenants together. The keep-alives of the node's lease share
 * their connection and wait behind them, so the limit follows the speed of the link.
 */

/** A batch of deltas has about 1 MiB, and so travels in one round. */
export const PARALLEL_PARTS_MAX = 16;
/** A slower round halves the limit. A round with twice the parts then still leaves a keep-alive half of its default timeout. */
const SLOW_ROUND_MS = 200;

export class ParallelParts {
  #limit = 1;
  #inFlight = 0;

  /** The number of parts that may be sent now. */
  get free(): number {
    return Math.max(0, this.#limit - this.#inFlight);
  }

  /** Runs one round of `count` parts. `send` resolves to whether etcd has stored them all, and must not reject. */
  async run(count: number, send: () => Promise<boolean>): Promise<boolean> {
    const begunMs = performance.now();
    this.#inFlight += count;
    const wasAtLimit = this.free === 0;
    const isStored = await send();
    this.#inFlight -= count;
    if (!isStored) this.#limit = 1;
    else if (performance.now() - begunMs > SLOW_ROUND_MS) this.#limit = Math.ceil(this.#limit / 2);
    else if (wasAtLimit) this.#limit = Math.min(PARALLEL_PARTS_MAX, this.#limit + count);
    return isStored;
  }
}
