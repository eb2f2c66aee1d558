/**
 * Keeps a read-only grant from stalling writers through its leases. Writers wait for its acknowledgements, so that its mounts stay consistent,
 * but each delay is charged to one budget. A grant that has spent half of it gets no new leases. Once it is spent, a writer waits only
 * FREE_MS, and the holder may serve its cache until it handles the recall.
 */

import { withTimeout } from "#common/async/timeout.ts";

/** A round trip and the invalidation of the kernel's caches. */
const FREE_MS = 20;
/** The budget covers a pause of a busy compute node. */
const BUDGET_MS = 2_000;
/** The share of time for which a holder can keep delaying writers. */
const REFILL_PART = 0.01;

export class RecallBudget {
  readonly #now: () => number;
  #leftMs = BUDGET_MS;
  #refilledAtMs: number;
  /** Concurrent recalls are charged once. */
  #chargedUntilMs = 0;

  constructor(now: () => number = () => performance.now()) {
    this.#now = now;
    this.#refilledAtMs = now();
  }

  get mayLease(): boolean {
    return this.#refill() >= BUDGET_MS / 2;
  }

  #refill(): number {
    const nowMs = this.#now();
    this.#leftMs = Math.min(BUDGET_MS, this.#leftMs + (nowMs - this.#refilledAtMs) * REFILL_PART);
    this.#refilledAtMs = nowMs;
    return this.#leftMs;
  }

  /** Resolves with `acknowledged`, or when the budget is spent. */
  async limit(acknowledged: Promise<void>): Promise<void> {
    const dueMs = this.#now() + FREE_MS;
    await withTimeout(acknowledged, FREE_MS + this.#refill());
    const nowMs = this.#now();
    this.#leftMs = Math.max(0, this.#refill() - Math.max(0, nowMs - Math.max(dueMs, this.#chargedUntilMs)));
    if (nowMs > dueMs) this.#chargedUntilMs = nowMs;
  }
}
