/** Allocates inode numbers from ranges that the node grants, so that a create needs no round trip for its number. */

import type { MaybePromise } from "#common/async/maybe-promise.ts";
import { discard } from "#common/discard.ts";

/** Numbers per grant. The next grant is requested when half are used. */
const GRANT_COUNT = 8_192;

export class InodeNumbers {
  readonly #grantRange: (count: number) => Promise<{ first: number; count: number }>;
  readonly #rejectResponse: (first: number) => Error;
  #next = 0;
  #end = 0;
  #granting: Promise<void> | null = null;

  /** `rejectResponse` returns the error to throw for a range that starts below an earlier one's end. */
  constructor(grantRange: (count: number) => Promise<{ first: number; count: number }>, rejectResponse: (first: number) => Error) {
    this.#grantRange = grantRange;
    this.#rejectResponse = rejectResponse;
  }

  /** A number that no inode has ever had. */
  next(): MaybePromise<number> {
    if (this.#end - this.#next < GRANT_COUNT / 2) {
      this.#granting ??= this.#grant();
      // A caller that needs the grant awaits it below, and sees the failure.
      this.#granting.catch(discard);
    }
    if (this.#next < this.#end) return this.#next++;
    return (this.#granting ?? Promise.resolve()).then(() => this.next());
  }

  /** Discards the remaining numbers. */
  forget(): void {
    this.#next = this.#end;
  }

  async #grant(): Promise<void> {
    try {
      const { first, count } = await this.#grantRange(GRANT_COUNT);
      if (first < this.#end) throw this.#rejectResponse(first);
      // The rest of the old range is dropped unless the new one is adjacent. Numbers are plentiful.
      if (first !== this.#end) this.#next = first;
      this.#end = first + count;
    } finally {
      this.#granting = null;
    }
  }
}
