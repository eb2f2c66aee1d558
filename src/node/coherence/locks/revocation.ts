/**
 * The locks granted on a file since a silent session's locks were removed from it. The node does not know the locks of a delegated file, so it compares
 * them with these when the session declares them. A session whose locks conflict with none keeps them.
 */

import type { DeclaredLocks } from "#common/protocol/messages.ts";
import { blocks, type RangeLock } from "#common/protocol/model/lock-ranges.ts";

/** Exclusive grants, or distinct shared ones, after which all locks of the session count as lost. Until then the file cannot be delegated. */
const GRANTS_MAX = 64;

export class Revocation {
  readonly #flocks: RangeLock[] = [];
  readonly #ranges: RangeLock[] = [];

  add(isFlock: boolean, lock: RangeLock): void {
    const granted = isFlock ? this.#flocks : this.#ranges;
    if (!lock.isExclusive && granted.some(({ start, end }) => start <= lock.start && lock.end <= end)) return;
    // No client has an empty owner, so it conflicts with all of theirs.
    granted.push({ ...lock, owner: "" });
  }

  get isFull(): boolean {
    return this.#flocks.length + this.#ranges.length >= GRANTS_MAX;
  }

  /** A delegation is declared for writes under locks that were released since: any grant may have missed them. */
  spares({ isDelegated, flocks, ranges }: DeclaredLocks): boolean {
    if (isDelegated) return this.#flocks.length + this.#ranges.length === 0;
    const isClearOf = (granted: RangeLock[]) => (lock: RangeLock) => !granted.some((other) => blocks(other, lock));
    return flocks.every(isClearOf(this.#flocks)) && ranges.every(isClearOf(this.#ranges));
  }
}
