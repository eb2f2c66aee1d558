/**
 * Drives the progress of busy fabric endpoints on a thread that also runs an event loop. It polls their completions, and when there are
 * none blocks in poll(2) on both the fabric's and the event loop's descriptors. Providers without a descriptor are busy-polled.
 */
import type { FabricEndpoint, OnCompletion } from "#ffi/fabric-endpoint.ts";
import { POLLIN } from "#ffi/libc/constants.ts";
import { poll } from "#ffi/libc/libc.ts";
import { MappedMemory } from "#ffi/libc/memory.ts";
import { pollfd } from "#ffi/libfuse3/layout.ts";

/** Bounds the delay of timers, which the event loop's descriptor does not report. */
const WAIT_MS = 2;
/** Limit on concurrently busy endpoints: one for each provider. */
const ENDPOINTS_MAX = 15;

export interface Pumped {
  readonly endpoint: Pick<FabricEndpoint, "poll" | "mayWait" | "waitFd">;
  readonly onCompletion: OnCompletion;
}

export class FabricPump {
  readonly #loopFd: number | null;
  readonly #busy: () => Iterable<Pumped>;
  readonly #afterPoll: () => void;
  readonly #turn: () => void;
  readonly #pollfds = new MappedMemory((ENDPOINTS_MAX + 1) * pollfd.SIZE);
  #isTurning = false;

  /**
   * @param loopFd this thread's epoll descriptor. null: unknown, and the pump never blocks
   * @param busy the endpoints with operations in flight. With none, the pump stops until the next kick()
   * @param afterPoll called after each round of polling
   * @param guard runs each round, and may catch its exception
   */
  constructor(
    loopFd: number | null,
    busy: () => Iterable<Pumped>,
    afterPoll: () => void = () => undefined,
    guard?: (round: () => void) => void,
  ) {
    this.#turn = guard === undefined ? this.#tick : (): void => guard(this.#tick);
    this.#loopFd = loopFd;
    this.#busy = busy;
    this.#afterPoll = afterPoll;
  }

  /** Starts the pump. Call it after starting an operation. */
  kick(): void {
    if (this.#isTurning) return;
    this.#isTurning = true;
    setImmediate(this.#turn);
  }

  readonly #tick = (): void => {
    this.#isTurning = false;
    const busy = [...this.#busy()].slice(0, ENDPOINTS_MAX);
    let ended = 0;
    for (const { endpoint, onCompletion } of busy) ended += endpoint.poll(onCompletion);
    this.#afterPoll();
    if (busy.length === 0) return;
    if (ended === 0) this.#wait(busy);
    this.kick();
  };

  #wait(busy: readonly Pumped[]): void {
    if (this.#loopFd === null) return;
    for (const { endpoint } of busy) if (endpoint.waitFd === null || !endpoint.mayWait()) return;
    const fds = [this.#loopFd, ...busy.map(({ endpoint }) => endpoint.waitFd as number)];
    for (const [i, fd] of fds.entries()) {
      this.#pollfds.view.setInt32(i * pollfd.SIZE + pollfd.fd, fd, true);
      this.#pollfds.view.setInt16(i * pollfd.SIZE + pollfd.events, POLLIN, true);
    }
    poll(this.#pollfds.address, fds.length, WAIT_MS);
  }

  close(): void {
    this.#pollfds.close();
  }
}
