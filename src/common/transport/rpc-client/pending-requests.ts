/** A client's pending requests: those sent on the current link, and those queued. One timer checks all their deadlines. */
import type { BodySink } from "#common/protocol/frame.ts";
import type { OpName, RequestOf } from "#common/protocol/messages.ts";
import type { CallResult } from "./node-client-options.ts";
import { HELLO_REQUEST_ID } from "./node-link.ts";

/** The resolution of deadlines. */
const DEADLINE_SWEEP_MS = 20;
/** A sweep this late means that the process was frozen. That time does not count against the node. */
const FROZEN_AFTER_MS = 2_000;

export interface Pending {
  readonly id: number;
  readonly op: OpName;
  /** The request is kept to validate the response. */
  readonly request: RequestOf<OpName>;
  readonly parts: Uint8Array[];
  /** The client's own ping or bye: it does not outlive the link. */
  readonly own: boolean;
  readonly hasBody: boolean;
  readonly bodyInto: Uint8Array | BodySink | undefined;
  readonly timeoutMs: number;
  deadlineMs: number;
  /** Whether the request has the client's own timeout, and fails early when the client gives up. */
  readonly usesMountTimeout?: boolean;
  /** A commit that must learn its outcome once it was sent. It does not fail; `stalled` says why it would have. */
  readonly awaitsOutcome?: boolean;
  stalled?: "overdue" | "failed";
  readonly resolve: (result: CallResult<OpName>) => void;
  readonly reject: (error: Error) => void;
  readonly signal: AbortSignal | undefined;
  onAbort: (() => void) | undefined;
  sentAtMs: number;
  /** Where the request ends in the connection's stream. */
  sentEndBytes: number;
}

export class PendingRequests {
  readonly #onExpired: (pending: Pending) => void;
  readonly #hasGivenUp: () => boolean;
  readonly #sent = new Map<number, Pending>();
  /** The requests that wait to be sent, in FIFO order. */
  #waiting = new Set<Pending>();
  #lastId = 0;
  #sweepTimer: ReturnType<typeof setTimeout> | null = null;
  #sweepDueMs = 0;
  #stopped = false;

  /** `onExpired` settles the request whose deadline has passed. */
  constructor(onExpired: (pending: Pending) => void, hasGivenUp: () => boolean) {
    this.#onExpired = onExpired;
    this.#hasGivenUp = hasGivenUp;
  }

  get sentCount(): number {
    return this.#sent.size;
  }
  get waitingCount(): number {
    return this.#waiting.size;
  }
  /** Requests may be sent and settled during the iteration. */
  get waiting(): Iterable<Pending> {
    return this.#waiting;
  }

  get all(): Pending[] {
    return [...this.#sent.values(), ...this.#waiting];
  }

  newId(): number {
    do this.#lastId = this.#lastId >= HELLO_REQUEST_ID - 1 ? 1 : this.#lastId + 1;
    while (this.#sent.has(this.#lastId));
    return this.#lastId;
  }

  sentWith(id: number): Pending | undefined {
    return this.#sent.get(id);
  }

  addSent(pending: Pending): void {
    this.#waiting.delete(pending);
    this.#sent.set(pending.id, pending);
    this.#watchDeadlines();
  }

  /** Appends to the queue. */
  addWaiting(pending: Pending): void {
    this.#sent.delete(pending.id);
    this.#waiting.add(pending);
    this.#watchDeadlines();
  }

  /** Removes a request. Returns null if it was already settled. */
  settle(pending: Pending): Pending | null {
    if (!this.#sent.delete(pending.id) && !this.#waiting.delete(pending)) return null;
    if (pending.onAbort !== undefined) pending.signal?.removeEventListener("abort", pending.onAbort);
    return pending;
  }

  /** After a lost link, moves sent requests to the front of the queue. Removes and returns the internal ones. */
  requeueSent(): Pending[] {
    const sent = [...this.#sent.values()];
    this.#sent.clear();
    this.#waiting = new Set([...sent.filter((pending) => !pending.own), ...this.#waiting]);
    return sent.filter((pending) => pending.own);
  }

  /** Removes and returns all requests, and stops the timer. */
  settleAll(): Pending[] {
    this.#stopped = true;
    if (this.#sweepTimer !== null) clearTimeout(this.#sweepTimer);
    return this.all.filter((pending) => this.settle(pending) !== null);
  }

  #watchDeadlines(): void {
    if (this.#stopped || this.#sweepTimer !== null) return;
    this.#sweepDueMs = performance.now() + DEADLINE_SWEEP_MS;
    this.#sweepTimer = setTimeout(this.#sweep, DEADLINE_SWEEP_MS);
  }

  readonly #sweep = (): void => {
    this.#sweepTimer = null;
    const nowMs = performance.now();
    const lateMs = nowMs - this.#sweepDueMs;
    if (lateMs > FROZEN_AFTER_MS)
      for (const pending of this.all) pending.deadlineMs = Math.min(pending.deadlineMs + lateMs, nowMs + pending.timeoutMs);
    const hasGivenUp = this.#hasGivenUp();
    const isExpired = (pending: Pending): boolean => pending.deadlineMs <= nowMs || (hasGivenUp && pending.usesMountTimeout === true);
    for (const pending of this.#sent.values()) if (isExpired(pending)) this.#onExpired(pending);
    for (const pending of this.#waiting) if (isExpired(pending)) this.#onExpired(pending);
    if (this.#sent.size + this.#waiting.size > 0) this.#watchDeadlines();
  };
}
