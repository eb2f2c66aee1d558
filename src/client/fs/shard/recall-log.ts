/**
 * Records recent lease recalls. A recall can overtake the response that grants the lease, so a lease is valid only if no recall has arrived
 * since its request.
 */

/** Inodes tracked individually. Beyond this, every lease requested so far counts as recalled. */
const INODES_MAX = 8_192;

export class RecallLog {
  #now = 0;
  /** Everything was recalled at this time. */
  #floor = 0;
  readonly #at = new Map<number, number>();

  /** A logical time for `allows`. Each recall increments it. */
  get now(): number {
    return this.#now;
  }

  add(numbers: readonly number[]): void {
    this.#now++;
    for (const number of numbers) this.#at.set(number, this.#now);
    if (this.#at.size > INODES_MAX) this.addAll();
  }

  addAll(): void {
    this.#now++;
    this.#floor = this.#now;
    this.#at.clear();
  }

  /** Whether a lease requested at `askedAt` is still valid when its response arrives. */
  allows(number: number, askedAt: number): boolean {
    return (this.#at.get(number) ?? this.#floor) <= askedAt;
  }
}
