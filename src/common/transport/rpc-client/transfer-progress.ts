/**
 * Observes how the chunk transfers of one connection advance: by the server's notices, by completed transfers, and by bytes on a slow link.
 * Each observation is a duration: a transfer that has waited this long has advanced.
 */
import { TRANSFER_OPS } from "#common/protocol/messages/chunks.ts";
import type { RequestOf } from "#common/protocol/messages.ts";
import type { NodeLink } from "./node-link.ts";
import type { Pending, PendingRequests } from "./pending-requests.ts";

/** Waits that differ by less than this factor can stem from one queue. Uneven load, and TCP's rough sharing of a link, stay below it. */
const SAME_QUEUE_FACTOR = 4;

/** Whether a transfer of this age can be in the same queue as one that has waited for `otherMs`. If not, it is being overtaken. */
export function isInSameQueue(ageMs: number, otherMs: number): boolean {
  return ageMs <= SAME_QUEUE_FACTOR * otherMs;
}

export class TransferProgress {
  /** The performance.now() from which the timeouts of older transfers count. */
  movedAtMs = Number.NEGATIVE_INFINITY;
  readonly #requests: PendingRequests;
  readonly #onProgress: ((waitedMs: number) => void) | undefined;
  /** The longest transfer that was completed since the last check. */
  #longestMs = 0;
  /** The request whose response body began to arrive last. */
  #receivingId = 0;
  #checked: { readonly link: NodeLink; readonly atMs: number; readonly writtenBytes: number } | null = null;

  /** With `onProgress`, its caller sets `movedAtMs`. Otherwise the connection is judged alone. */
  constructor(requests: PendingRequests, onProgress: ((waitedMs: number) => void) | undefined) {
    this.#requests = requests;
    this.#onProgress = onProgress;
  }

  /** Whether the request is a transfer that has moved within its timeout. */
  excuses({ op, timeoutMs }: Pending): boolean {
    return TRANSFER_OPS.has(op) && performance.now() < this.movedAtMs + timeoutMs;
  }

  noteBody(requestId: number): void {
    this.#receivingId = requestId;
  }

  noteResponse({ op }: Pending, ms: number): void {
    if (ms > this.#longestMs && TRANSFER_OPS.has(op)) this.#longestMs = ms;
  }

  noteNotice({ longestMs, hasMoved }: RequestOf<"transferProgress">): void {
    this.#report(hasMoved ? Number.POSITIVE_INFINITY : longestMs);
  }

  /** Reports the progress since the last check. Call it with each heartbeat. */
  check(link: NodeLink): void {
    const last = this.#checked?.link === link ? this.#checked : null;
    const { writtenBytes } = link.connection;
    let waitedMs = this.#longestMs;
    this.#longestMs = 0;
    this.#checked = { link, atMs: performance.now(), writtenBytes };
    for (const pending of this.#transfers) {
      if (last === null || pending.sentAtMs > last.atMs) continue;
      const isArriving = pending.id === this.#receivingId && link.receivedAtMs > last.atMs;
      const isLeaving = pending.hasBody && pending.sentEndBytes > last.writtenBytes && writtenBytes > last.writtenBytes;
      if (isArriving || isLeaving) waitedMs = Math.max(waitedMs, ageOf(pending));
    }
    this.#report(waitedMs);
  }

  get #transfers(): Pending[] {
    return this.#requests.all.filter(({ op }) => TRANSFER_OPS.has(op));
  }

  #report(waitedMs: number): void {
    const oldestMs = waitedMs === 0 ? 0 : this.#transfers.reduce((ms, pending) => Math.max(ms, ageOf(pending)), 0);
    if (oldestMs === 0) return;
    if (this.#onProgress !== undefined) this.#onProgress(Math.min(waitedMs, oldestMs));
    else if (isInSameQueue(oldestMs, waitedMs)) this.movedAtMs = performance.now();
  }
}

function ageOf({ deadlineMs, timeoutMs }: Pending): number {
  return performance.now() - (deadlineMs - timeoutMs);
}
