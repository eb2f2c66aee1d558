/**
 * Returns a Worker's finished read-ahead to the main thread in groups. Each wake-up finds that thread's CPU caches empty, so four results
 * cost it little more than one.
 *
 * Results wait only while the Worker is busy with further read-ahead. The transfer is then the bottleneck, and the wait takes nothing from
 * it. A slow store leaves the Worker idle, and its results then return within milliseconds.
 */

/** Half of what a stream has in flight at least. */
const GROUP_MAX = 4;
/** With fewer transfers left, a stream is about to end or to run dry. */
const RUNNING_MIN = 3;
/** The Worker counts as idle after this long without a block. */
const IDLE_MS = 4;
/** Bounds the wait, in such intervals, if other transfers keep the Worker busy while the read-ahead hangs. */
const INTERVALS_MAX = 10;

export class ResultGroups<Result> {
  readonly #send: (results: Result[]) => void;
  #held: Result[] = [];
  #running = 0;
  #hasProgressed = false;
  #intervals = 0;
  #timer: ReturnType<typeof setInterval> | null = null;

  constructor(send: (results: Result[]) => void) {
    this.#send = send;
  }

  /** A transfer has begun, whose result goes to ended(). */
  begun(): void {
    this.#running++;
  }

  /** A block has arrived. */
  progressed(): void {
    this.#hasProgressed = true;
  }

  ended(result: Result): void {
    this.#running--;
    this.#hasProgressed = false;
    if (this.#held.push(result) >= GROUP_MAX || this.#running < RUNNING_MIN) this.#flush();
    else this.#timer ??= setInterval(() => this.#flushIfIdle(), IDLE_MS);
  }

  #flushIfIdle(): void {
    if (!this.#hasProgressed || ++this.#intervals >= INTERVALS_MAX) this.#flush();
    this.#hasProgressed = false;
  }

  #flush(): void {
    if (this.#timer !== null) clearInterval(this.#timer);
    this.#timer = null;
    this.#intervals = 0;
    this.#send(this.#held);
    this.#held = [];
  }
}
