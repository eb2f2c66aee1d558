/**
 * Timeouts for transfers that share a network link. Sixteen uploads at once each take sixteen times as long as one alone; with a fixed
 * timeout a slow link would abort all of them, again and again, and complete none. A link's clock therefore runs at 1/N of real time during
 * N transfers.
 *
 * Sixteen uploads that the store ignores look the same, because fetch reports no progress. So once transfers are overdue in real time, the
 * newest is aborted as a trial, which wastes the least. If its retry, or any other later transfer, shows that the link is fast, the older
 * ones are stalled, and are aborted together.
 *
 * An attempt has 12 s on that clock, which is 4 MiB at 3 Mbit/s. No transfer is overdue while it waits its turn (store-queue.ts).
 */
import type { StoreQueue } from "./store-queue.ts";

const CHECK_INTERVAL_MS = 250;
/** A transfer is stalled after this many times the duration that a later one predicts for it. TCP shares a link only roughly. */
const STALLED_FACTOR = 4;
/** A quicker transfer may have come from a buffer, so it proves no higher rate. */
const SAMPLE_MIN_MS = 100;

/**
 * Ends a transfer. `isComplete`: all its bytes have crossed the link.
 * @returns the milliseconds that it has lost to other transfers, which should not count against its request
 */
export type EndTransfer = (isComplete: boolean) => number;

interface Transfer {
  readonly bytes: number;
  readonly timeoutMs: number;
  readonly expire: () => void;
  /** The transfer's start by the real clock, and by the link's. */
  readonly begunMs: number;
  readonly begunLinkMs: number;
  /** The shortest duration that a later transfer has predicted for this one. */
  predictedMs: number;
}

export class SharedLink {
  /** The running transfers, the oldest first. */
  readonly #transfers = new Set<Transfer>();
  #linkMs = 0;
  #realMs = performance.now();
  #trialMs = Number.NEGATIVE_INFINITY;
  #timer: ReturnType<typeof setInterval> | undefined;
  readonly #queue: Pick<StoreQueue, "excuses">;

  constructor(queue: Pick<StoreQueue, "excuses">) {
    this.#queue = queue;
  }

  /** Calls `expire` if the transfer has had `timeoutMs` of the link, or seems stalled after that much real time. */
  begin(bytes: number, timeoutMs: number, expire: () => void): EndTransfer {
    this.#advance();
    const transfer = { bytes, timeoutMs, expire, begunMs: this.#realMs, begunLinkMs: this.#linkMs, predictedMs: Number.POSITIVE_INFINITY };
    if (this.#transfers.size === 0) this.#timer = setInterval(() => this.#check(), CHECK_INTERVAL_MS);
    this.#transfers.add(transfer);
    return (isComplete) => this.#end(transfer, isComplete);
  }

  #advance(): void {
    const realMs = performance.now();
    this.#linkMs += (realMs - this.#realMs) / Math.max(1, this.#transfers.size);
    this.#realMs = realMs;
  }

  #end(transfer: Transfer, isComplete: boolean): number {
    this.#advance();
    const tookMs = this.#realMs - transfer.begunMs;
    for (const older of isComplete ? this.#transfers : []) {
      if (older === transfer) break;
      older.predictedMs = Math.min(older.predictedMs, Math.max(SAMPLE_MIN_MS, tookMs) * Math.max(1, older.bytes / transfer.bytes));
    }
    this.#transfers.delete(transfer);
    if (this.#transfers.size === 0) clearInterval(this.#timer);
    return tookMs - (this.#linkMs - transfer.begunLinkMs);
  }

  #check(): void {
    this.#advance();
    const overdue: Transfer[] = [];
    for (const transfer of this.#transfers) {
      const ageMs = this.#realMs - transfer.begunMs;
      if (ageMs < transfer.timeoutMs || this.#queue.excuses(ageMs, transfer.timeoutMs)) continue;
      if (this.#linkMs - transfer.begunLinkMs >= transfer.timeoutMs || ageMs >= STALLED_FACTOR * transfer.predictedMs) transfer.expire();
      else overdue.push(transfer);
    }
    // Never the oldest, so that a slow link always completes one.
    const trial = overdue.slice(1).at(-1);
    if (trial === undefined || this.#realMs - this.#trialMs < trial.timeoutMs) return;
    this.#trialMs = this.#realMs;
    trial.expire();
  }
}
