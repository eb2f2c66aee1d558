/**
 * Tells the clients whose transfers wait at this process how its other transfers advance. A client cannot see that by itself, because the
 * queue may consist of other clients' chunks. client/transfer/transfer-waits.ts draws the conclusions.
 */

/** Several notices fit in the 2 s after which a client suspects a silent chunk server. */
const NOTICE_MS = 500;

/**
 * Sends a connection's notice, if it needs one, and returns whether the connection still waits.
 * @param longestMs the duration of the longest transfer that the process has completed since the last call, or 0
 */
type Notify = (longestMs: number) => boolean;

export class ProgressNotices {
  readonly #waiting = new Set<Notify>();
  #longestMs = 0;
  #timer: ReturnType<typeof setInterval> | null = null;

  /** Calls `notify` regularly, until it returns false. */
  add(notify: Notify): void {
    this.#waiting.add(notify);
    this.#timer ??= setInterval(this.#tick, NOTICE_MS).unref();
  }

  noteCompleted(ms: number): void {
    this.#longestMs = Math.max(this.#longestMs, ms);
  }

  readonly #tick = (): void => {
    const longestMs = Math.ceil(this.#longestMs);
    this.#longestMs = 0;
    for (const notify of this.#waiting) if (!notify(longestMs)) this.#waiting.delete(notify);
    if (this.#waiting.size > 0 || this.#timer === null) return;
    clearInterval(this.#timer);
    this.#timer = null;
  };
}
