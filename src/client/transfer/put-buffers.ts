/**
 * The main thread's account of the Workers' buffers for encrypted chunks. A put of more than a few blocks keeps one until its response, so
 * their number limits the chunks in flight. A few are always there. Each further one takes the place of as much of L1, and is given
 * back when it is idle, so the mount's memory stays within cache_l1_max.
 */
import { SEALED_CHUNK_MAX_BYTES } from "#common/protocol/limits.ts";

/**
 * The buffers of all Workers together. A node writes four of a tenant's chunks to its disk at a time, and they tend to complete together,
 * so the disk idles unless the next four have arrived.
 */
const OWN_BUFFERS = 8;
/** A borrowed buffer is given back after one to two times this long without use. */
const IDLE_MS = 2_000;

/** Frees `bytes` of L1's memory until the returned function is called. null: L1 cannot spare them. */
export type Lender = (bytes: number) => (() => void) | null;

/** A Worker, as far as this file needs it. */
export interface BufferUser {
  /** Frees all but `count` of the Worker's buffers. */
  keepBuffers(count: number): void;
}

interface Account {
  readonly loans: (() => void)[];
  /** The most concurrent puts since the last look for idle buffers. */
  peak: number;
  running: number;
}

export class PutBuffers {
  readonly #lend: Lender;
  readonly #ownCount: number;
  readonly #accounts = new Map<BufferUser, Account>();
  #timer: Timer | null = null;

  constructor(workers: number, lend: Lender) {
    this.#lend = lend;
    this.#ownCount = Math.ceil(OWN_BUFFERS / workers);
  }

  /** Takes a buffer for a put in this Worker. False: it must wait for one of the Worker's running puts. */
  take(worker: BufferUser): boolean {
    const account = this.#accounts.get(worker) ?? { loans: [], peak: 0, running: 0 };
    this.#accounts.set(worker, account);
    if (account.running === this.#ownCount + account.loans.length) {
      const loan = this.#lend(SEALED_CHUNK_MAX_BYTES);
      if (loan === null) return false;
      account.loans.push(loan);
      this.#watch();
    }
    account.peak = Math.max(account.peak, ++account.running);
    return true;
  }

  /** A put has ended. */
  release(worker: BufferUser): void {
    const account = this.#accounts.get(worker);
    if (account !== undefined) account.running--;
  }

  /** The Worker has ended, and its buffers with it. */
  forget(worker: BufferUser): void {
    for (const repay of this.#accounts.get(worker)?.loans ?? []) repay();
    this.#accounts.delete(worker);
  }

  #watch(): void {
    this.#timer ??= setTimeout(() => {
      this.#timer = null;
      for (const [worker, account] of this.#accounts) this.#repayIdle(worker, account);
    }, IDLE_MS).unref();
  }

  #repayIdle(worker: BufferUser, account: Account): void {
    const idle = account.loans.splice(Math.max(0, account.peak - this.#ownCount));
    account.peak = account.running;
    if (idle.length > 0) worker.keepBuffers(this.#ownCount + account.loans.length);
    for (const repay of idle) repay();
    if (account.loans.length > 0) this.#watch();
  }
}
