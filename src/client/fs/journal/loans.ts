/**
 * The journal lends the bytes of a large write to its segment, which saves the main thread their copy into L1. The Worker that uploads the
 * segment copies them, unless the main thread needs them sooner. Until then the journal neither overwrites nor zeroes them.
 */

import { ptr } from "bun:ffi";
import { violated } from "#common/metrics/invariants.ts";
import type { MemoryPart } from "#common/process/memory-parts.ts";
import { QueueSet } from "#common/queue-map.ts";

/** The bytes of a write, in the journal. */
export interface LoggedWrite {
  readonly data: Uint8Array;
  /** The position of the write's entry. */
  readonly position: number;
  readonly loans: Loans;
}

/** Copies bytes into a segment's cells, from byte `at` of the segment on. */
type Store = (at: number, data: Uint8Array) => void;

/** The bytes that one segment has borrowed. */
export class Loan {
  /** The position of the oldest borrowed entry. */
  readonly position: number;
  readonly #store: Store;
  readonly #onEnd: () => void;
  #parts: { readonly at: number; readonly data: Uint8Array }[] = [];
  #isWithWorker = false;

  constructor(position: number, store: Store, onEnd: () => void) {
    this.position = position;
    this.#store = store;
    this.#onEnd = onEnd;
  }

  /** Whether the segment's cells still lack bytes. A loan that has ceased to be open must get no further ones. */
  get isOpen(): boolean {
    return this.#parts.length > 0;
  }

  add(at: number, data: Uint8Array): void {
    this.#parts.push({ at, data });
    if (!this.#isWithWorker) return;
    violated("journal", { rule: "a loan does not grow during its upload", at, length: data.length });
    this.#store(at, data);
  }

  /** Copies the bytes on this thread. A Worker may be copying them too, which is harmless: a segment never changes during its upload. */
  copyNow(): void {
    for (const { at, data } of this.#parts) this.#store(at, data);
    this.close();
  }

  /** Runs an upload that copies the bytes. After a failure, the cells are still taken to lack them. */
  async copyIn<T>(upload: (parts: readonly MemoryPart[]) => Promise<T>): Promise<T> {
    this.#isWithWorker = true;
    try {
      const result = await upload(this.#parts.map(({ at, data }) => ({ at, address: ptr(data), length: data.length })));
      this.#parts = [];
      return result;
    } finally {
      this.#isWithWorker = false;
      if (!this.isOpen) this.#onEnd();
    }
  }

  /** Returns the bytes to the journal, as soon as no Worker can read them. */
  close(): void {
    if (!this.isOpen) return;
    this.#parts = [];
    if (!this.#isWithWorker) this.#onEnd();
  }
}

/** The loans of one journal. */
export class Loans {
  /** Each loan begins at the newest entry, so the set is ordered by position. */
  readonly #all = new QueueSet<Loan>();
  readonly #onNone: () => void;
  #lastPosition = 0;

  /** @param onNone called whenever the last loan ends */
  constructor(onNone: () => void) {
    this.#onNone = onNone;
  }

  get isEmpty(): boolean {
    return this.#all.size === 0;
  }

  /** The position of the oldest borrowed entry, or infinity. */
  get firstPosition(): number {
    return this.#all.oldest?.position ?? Number.POSITIVE_INFINITY;
  }

  begin(position: number, store: Store): Loan {
    if (position < this.#lastPosition) {
      violated("journal", { rule: "loans begin in order", position, last: this.#lastPosition });
      // They would hide this one from firstPosition.
      this.recall();
    }
    this.#lastPosition = position;
    const loan: Loan = new Loan(position, store, () => {
      if (this.#all.delete(loan) && this.isEmpty) this.#onNone();
    });
    this.#all.add(loan);
    return loan;
  }

  /** Fills the cells of all borrowers. Only the loans of running uploads remain. */
  recall(): void {
    for (const loan of this.#all) loan.copyNow();
  }
}
