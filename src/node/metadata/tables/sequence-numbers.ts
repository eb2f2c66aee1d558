/**
 * Allocates a shard's sequence numbers. A number is never reused, because clients may remember deltas that a power failure lost. So numbers
 * are reserved on disk in runs, and a start skips the rest of the last run.
 */
import { NodeError } from "#common/protocol/errors.ts";
import type { Statements } from "./database.ts";

/** Numbers in a run. */
const SEQ_RUN = 2 ** 24;

/** The highest reserved sequence number. No higher one has been used. */
export function reservedSeqOf(sql: Pick<Statements, "getMeta">): number {
  return sql.getMeta.get("seqReserved")?.value ?? 0;
}

export class SequenceNumbers {
  readonly #sql: Pick<Statements, "getMeta" | "setMeta">;
  /** The last number given. */
  #last: number;
  #reserved = 0;
  #reserving = 0;

  /** Continues after the stored reservation and after `lastSeq`. Numbers are available after the first commit. */
  constructor(sql: Pick<Statements, "getMeta" | "setMeta">, lastSeq: number) {
    this.#sql = sql;
    this.#last = Math.max(reservedSeqOf(sql), lastSeq);
  }

  /** @throws NodeError */
  next(): number {
    const seq = ++this.#last;
    if (seq > this.#reserved)
      throw new NodeError("io", "no sequence numbers are left: commits to the database have been failing for too long");
    return seq;
  }

  /** Skips `count` numbers. The next reserve() covers the following ones. */
  skip(count: number): void {
    this.#last += count;
  }

  /** Call this in the transaction before its commit. @returns whether it has reserved more @throws SQLite's errors */
  reserve(): boolean {
    this.#reserving = this.#reserved;
    // Reserve half a run early, so that the reservation is durable long before its first number is used.
    if (this.#last <= this.#reserved - SEQ_RUN / 2) return false;
    this.#reserving = this.#last + SEQ_RUN;
    this.#sql.setMeta.run("seqReserved", this.#reserving);
    return true;
  }

  /** The transaction of the last reserve() is committed. */
  committed(): void {
    this.#reserved = this.#reserving;
  }
}
