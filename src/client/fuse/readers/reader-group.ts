/** The reader threads that were started for one set of datasets, as the main thread sees them. reader-threads.ts has the rules. */
import { constants } from "node:os";
import type { Logger } from "#common/log.ts";
import { close, duplicate, read, seqpacketPair, write } from "#ffi/libc/libc.ts";
import type { MappedMemory } from "#ffi/libc/memory.ts";
import { Duty, type ReaderLink } from "./reader-link.ts";
import { type LoggedReply, ReplyLog } from "./reply-log.ts";
import { RequestSlot, SlotState } from "./request-slot.ts";

interface Reader {
  readonly slot: RequestSlot;
  readonly log: ReplyLog;
  /** The slot's state at the last call of checkStalled(). */
  checkedState: number;
}

export interface GroupOptions {
  readonly count: number;
  readonly session: Omit<ReaderLink, "socket" | "duty" | "slot" | "log">;
  spawn(link: ReaderLink): Worker;
  /** Called after each thread's exit. The first exit ends the group. */
  onExit(): void;
  readonly log: Logger;
}

export class ReaderGroup {
  /** The socket on which forwarded requests arrive. */
  readonly socket: number;
  /** The descriptors that the threads use. They stay open until all threads have exited, so that their numbers are not reused. */
  readonly #threadFds: readonly [device: number, socket: number];
  readonly #duty = new Int32Array(new SharedArrayBuffer(Int32Array.BYTES_PER_ELEMENT));
  readonly #readers: Reader[] = [];
  #runningCount = 0;
  #isSettled = true;

  /** Starts parked threads. @throws LibcError if the process has no free descriptors */
  constructor(options: GroupOptions) {
    using opened = new DisposableStack();
    const device = opened.adopt(duplicate(options.session.device), close);
    const [own, theirs] = seqpacketPair();
    opened.move();
    this.socket = own;
    this.#threadFds = [device, theirs];
    for (let i = 0; i < options.count; i++) this.#startThread(options);
  }

  #startThread({ session, spawn, onExit, log }: GroupOptions): void {
    const [device, socket] = this.#threadFds;
    const reader = { slot: new RequestSlot(), log: new ReplyLog(), checkedState: SlotState.absent };
    const onClose = (): void => {
      if (reader.slot.state < 0) reader.slot.state = SlotState.absent;
      this.end();
      if (--this.#runningCount === 0) for (const fd of this.#threadFds) close(fd);
      onExit();
    };
    this.#readers.push(reader);
    this.#runningCount++;
    try {
      const worker = spawn({ ...session, device, socket, duty: this.#duty, slot: reader.slot.memory, log: reader.log.memory });
      worker.addEventListener("error", ({ message }) => {
        // A thread that starts late may find its datasets gone.
        if (!this.isEnded) log.warn({ reason: message }, "a reader thread has failed; the main thread serves its requests");
      });
      worker.addEventListener("close", onClose);
    } catch (err) {
      log.warn({ err }, "cannot start a reader thread");
      queueMicrotask(onClose);
    }
  }

  get isServing(): boolean {
    return this.#duty[0] === Duty.serving;
  }

  get isEnded(): boolean {
    return this.#duty[0] === Duty.ended;
  }

  /** Whether the threads have no request, and will take none. */
  get isSettled(): boolean {
    return this.#isSettled;
  }

  get hasExited(): boolean {
    return this.#runningCount === 0;
  }

  /** Whether all threads are parked, and none still waits for the disk. */
  get canServe(): boolean {
    return this.#isSettled && !this.isEnded && this.#readers.every(({ slot }) => slot.state === SlotState.idle);
  }

  serve(): void {
    this.#isSettled = false;
    this.#order(Duty.serving);
  }

  park(): void {
    if (this.isServing) this.#order(Duty.parked);
  }

  end(): void {
    if (this.isEnded) return;
    this.#order(Duty.ended);
    // No thread reads this byte, so it wakes all of them.
    write(this.socket, Uint8Array.of(0));
  }

  #order(duty: number): void {
    Atomics.store(this.#duty, 0, duty);
    Atomics.notify(this.#duty, 0);
  }

  /** Returns whether a thread has used the pool for one request since the previous call. */
  checkStalled(): boolean {
    let isStalled = false;
    for (const reader of this.#readers) {
      const { state } = reader.slot;
      isStalled ||= state > 0 && state === reader.checkedState;
      reader.checkedState = state;
    }
    return isStalled;
  }

  /**
   * Reports the threads' replies, and appends the requests that they have forwarded to `requests`. Unless the group is serving, it also
   * takes back their unfinished requests. It overwrites `buffer`.
   */
  collect(buffer: MappedMemory, requests: Uint8Array[], onReply: (reply: LoggedReply) => void): void {
    // The slots come first: a thread logs or forwards its request before it becomes idle.
    if (!this.isServing) this.#isSettled = this.#takeBack(requests);
    for (const { log } of this.#readers) log.collect(onReply);
    for (;;) {
      const length = read(this.socket, buffer.address, buffer.length);
      // Closing the threads' end with its unread byte causes one such error, ahead of the queued requests.
      if (length === -constants.errno.ECONNRESET) continue;
      if (length <= 0) return;
      requests.push(new Uint8Array(buffer.bytes.subarray(0, length)));
    }
  }

  /** Returns whether no thread has a request any more. */
  #takeBack(requests: Uint8Array[]): boolean {
    let isComplete = true;
    for (const { slot } of this.#readers) {
      const request = slot.takeBack();
      if (request !== null) requests.push(request);
      const { state } = slot;
      if (state > 0 || state === SlotState.atDevice) isComplete = false;
      else slot.wipe();
    }
    return isComplete;
  }

  /** Ends the threads, and drops their requests. Call it once. */
  close(): void {
    this.end();
    close(this.socket);
  }
}
