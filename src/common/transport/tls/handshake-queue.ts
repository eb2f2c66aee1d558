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

export interface PausableSocket {
  pause(): void;
  resume(): void;
}

export class HandshakeQueue {
  readonly #hasBacklog: () => boolean;
  readonly #waiting: PausableSocket[] = [];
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
      this.#waiting.push(socket);
    }
    this.#schedule();
  }

  /** Forgets a socket that has closed, and returns whether it was still waiting. It is usually the oldest, so the search is short. */
  remove(socket: PausableSocket): boolean {
    const index = this.#waiting.indexOf(socket);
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
    if (this.#hasBacklog() && this.#heldIterations++ < HELD_ITERATIONS_MAX) return;
    this.#heldIterations = 0;
    for (const socket of this.#waiting.splice(-STARTS_PER_ITERATION)) socket.resume();
  }
}
