/**
 * Paces a listener's TLS handshakes. After a failover, thousands of mounts connect at once. If all their handshakes ran together, none would
 * end before its client gives up, and connected clients would take the node for dead.
 *
 * The newest connection goes first, because its client will wait longest. The limit is on starts, so a peer that stalls holds up nobody.
 */

/** A new client takes about 3 ms of the thread. Each iteration of the event loop admits so few that connected clients hardly wait. */
const STARTS_PER_ITERATION = 2;
/** A backlog stops handshakes for at most this many iterations in a row, so that no tenant can lock out the others. */
const HELD_ITERATIONS_MAX = 64;
/**
 * A mount gives up after 5 s. Bun then still computes the reply to its ClientHello, which costs nine times as much as closing it unread.
 * An earlier close would fail a new mount, which retries only after a slow attempt.
 */
const WAIT_MAX_MS = 4_500;
/** A shorter queue is old because the node has stalled, and is served in a moment. */
const LONG_QUEUE = 32;

export interface PausableSocket {
  pause(): void;
  resume(): void;
  terminate(): void;
}

export class HandshakeQueue {
  readonly #hasBacklog: () => boolean;
  readonly #waiting: { readonly socket: PausableSocket; readonly sinceMs: number }[] = [];
  #isScheduled = false;
  #heldIterations = 0;

  /** @param hasBacklog see ListenOptions */
  constructor(hasBacklog: () => boolean = () => false) {
    this.#hasBacklog = hasBacklog;
  }

  /** Lets a new socket's handshake run, or pauses the socket until it is its turn. */
  add(socket: PausableSocket): void {
    if (this.#isScheduled || this.#hasBacklog()) {
      socket.pause();
      this.#waiting.push({ socket, sinceMs: performance.now() });
    }
    this.#schedule();
  }

  /** Forgets a socket that has closed, and returns whether it was still waiting. It is usually the oldest, so the search is short. */
  remove(socket: PausableSocket): boolean {
    const index = this.#waiting.findIndex((entry) => entry.socket === socket);
    if (index >= 0) this.#waiting.splice(index, 1);
    return index >= 0;
  }

  #schedule(): void {
    if (!this.#isScheduled) setImmediate(() => this.#startNext());
    this.#isScheduled = true;
  }

  #startNext(): void {
    this.#isScheduled = false;
    if (this.#waiting.length === 0) return;
    this.#schedule();
    this.#closeExpired();
    if (this.#hasBacklog() && this.#heldIterations++ < HELD_ITERATIONS_MAX) return;
    this.#heldIterations = 0;
    for (const { socket } of this.#waiting.splice(-STARTS_PER_ITERATION)) socket.resume();
  }

  #closeExpired(): void {
    for (let [oldest] = this.#waiting; oldest !== undefined && this.#waiting.length > LONG_QUEUE; [oldest] = this.#waiting) {
      if (performance.now() - oldest.sinceMs < WAIT_MAX_MS) return;
      oldest.socket.terminate();
      if (this.#waiting[0] === oldest) this.#waiting.shift();
    }
  }
}
