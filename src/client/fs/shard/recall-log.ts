/**
 * Records recent lease recalls. A recall can overtake the response that grants the lease, so a lease is valid only if no recall has arrived
 * since its request.
 */

import { GenerationCache, SharedCapacity } from "#client/crypto/generation-cache.ts";
import { violated } from "#common/metrics/invariants.ts";

/** Inodes that all logs together track individually, about 40 bytes each; up to twice as many are held. */
const INODES_CAPACITY = new SharedCapacity(32_768);

export class RecallLog {
  #now = 0;
  /** An inode that is not tracked counts as recalled at this time. */
  #floor = 0;
  readonly #at = new GenerationCache<number, number>(INODES_CAPACITY, (times) => {
    for (const time of times) this.#floor = Math.max(this.#floor, time);
  });

  /** A logical time for `allows`. Each recall increments it. */
  get now(): number {
    return this.#now;
  }

  add(numbers: readonly number[]): void {
    this.#now++;
    for (const number of numbers) this.#at.set(number, this.#now);
  }

  addAll(): void {
    this.#now++;
    this.#floor = this.#now;
    this.#at.clear();
  }

  /** Whether a lease requested at `askedAt` is still valid when its response arrives. */
  allows(number: number, askedAt: number): boolean {
    if (askedAt <= this.#now) return (this.#at.get(number) ?? this.#floor) <= askedAt;
    violated("held leases", { rule: "a request's time is from the same log", askedAt, now: this.#now });
    return false;
  }
}
