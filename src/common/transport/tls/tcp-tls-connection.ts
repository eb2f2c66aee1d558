/** An established TLS socket as a Connection, with a bounded send queue, write coalescing and a graceful close. */
import type { Socket } from "bun";
import { freeMemory } from "#common/process/free-memory.ts";
import type { Connection, Peer, Receiver } from "../transport.ts";

/** Above this many queued bytes send() asks its caller to wait: two whole chunks in each direction keep a stream busy. */
const QUEUE_HIGH_BYTES = 8 * 1024 * 1024;
/** Below this many queued bytes, the caller of send() may resume. */
const QUEUE_LOW_BYTES = 2 * 1024 * 1024;
/** Parts are coalesced into writes of up to this size. Copying that much costs less than a second system call and wake-up of the peer. */
const JOIN_BYTES = 128 * 1024;
/** One TLS record (RFC 8446, 5.1). A part of at least this size is written in place, unless it follows a small one. */
const RECORD_BYTES = 16 * 1024;
/**
 * The write budget of all of a node's connections in one event loop iteration, beyond a minimum for each. Encrypting a MiB takes 0.6 to 1.2
 * ms, and a short response must not wait behind a long one.
 */
const TICK_BUDGET_BYTES = 128 * 1024;
const TICK_CONNECTION_BYTES = JOIN_BYTES;
/** A client that accepts no queued bytes for this long counts as dead. A busy node may take longer, so its clients rely on heartbeats. */
const WRITE_STALL_MS = 30_000;
/** close() gives the queue and the peer this long before the socket is cut. */
const CLOSE_FLUSH_MS = 2_000;

/** This buffer is shared by all connections of the thread: the socket has copied its bytes when write() returns. */
const join = new Uint8Array(JOIN_BYTES);

/** The rest of this iteration's write budget. */
let budgetLeft = TICK_BUDGET_BYTES;
let isRefillScheduled = false;
function spendBudget(bytes: number): void {
  budgetLeft -= bytes;
  if (isRefillScheduled) return;
  isRefillScheduled = true;
  setImmediate(() => {
    isRefillScheduled = false;
    budgetLeft = TICK_BUDGET_BYTES;
  });
}

export class TlsConnection implements Connection {
  readonly peer: Peer;
  readonly remoteAddress: string;
  readonly localAddress: string;

  readonly #socket: Socket<unknown>;
  readonly #isServed: boolean;
  #receiver: Receiver | null = null;
  #queue: Uint8Array[] = [];
  /** Index of the first part not wholly written, and how much of it is. */
  #head = 0;
  #headOffset = 0;
  #acceptedBytes = 0;
  #writtenBytes = 0;
  /** Callbacks that wait for the stream to be written up to a position, in order. */
  #takers: { position: number; onTaken: () => void }[] = [];
  #flushScheduled = false;
  /** The socket is full. drained() resumes writing. */
  #full = false;
  /** The write budget is spent. The next iteration resumes writing. */
  #isPutOff = false;
  #drained: { promise: Promise<void>; resolve: () => void } | null = null;
  #closing: string | null = null;
  #closed = false;
  #stallTimer: ReturnType<typeof setTimeout> | null = null;
  #closeTimer: ReturnType<typeof setTimeout> | null = null;

  /** `isServed` marks a server's connection, which shares the write budget. */
  constructor(socket: Socket<unknown>, peer: Peer, isServed = false) {
    this.#isServed = isServed;
    this.#socket = socket;
    this.peer = peer;
    this.localAddress = socket.localAddress;
    this.remoteAddress = `${socket.remoteAddress}:${socket.remotePort}`;
    socket.setNoDelay(true);
  }

  get closed(): boolean {
    return this.#closed;
  }

  get acceptedBytes(): number {
    return this.#acceptedBytes;
  }

  get writtenBytes(): number {
    return this.#writtenBytes;
  }

  deliverTo(receiver: Receiver): void {
    this.#receiver = receiver;
  }

  send(parts: readonly Uint8Array[], onTaken?: () => void): Promise<void> | undefined {
    if (this.#closed || this.#closing !== null) {
      onTaken?.();
      return undefined;
    }
    for (const part of parts) {
      if (part.length === 0) continue;
      this.#queue.push(part);
      this.#acceptedBytes += part.length;
    }
    if (onTaken !== undefined) this.#takers.push({ position: this.#acceptedBytes, onTaken });
    // Write whole records at once, so that the peer processes this response while the next is prepared.
    if (this.#acceptedBytes - this.#writtenBytes >= RECORD_BYTES) this.#write();
    // Flush in a microtask. That coalesces the running callback's sends without delaying a lone request.
    if (!this.#flushScheduled && !this.#full) {
      this.#flushScheduled = true;
      queueMicrotask(this.#flush);
    }
    if (this.#acceptedBytes - this.#writtenBytes <= QUEUE_HIGH_BYTES) return undefined;
    this.#drained ??= Promise.withResolvers<void>();
    return this.#drained.promise;
  }

  pause(): void {
    if (!this.#closed) this.#socket.pause();
  }

  resume(): void {
    if (!this.#closed) this.#socket.resume();
  }

  close(reason: string): void {
    if (this.#closed || this.#closing !== null) return;
    this.#closing = reason;
    // A paused socket would not notice that the peer has gone.
    this.#socket.resume();
    this.#closeTimer = setTimeout(() => this.destroy(reason), CLOSE_FLUSH_MS);
    this.#flush();
  }

  destroy(reason: string): void {
    if (this.#closed) return;
    this.ended(reason);
    this.#socket.terminate();
  }

  /** Handles the socket's data event. */
  received(bytes: Uint8Array): void {
    if (!this.#closed && this.#closing === null) this.#receiver?.onData(bytes);
    freeMemory(bytes);
  }

  /** Handles the socket's drain event. */
  drained(): void {
    this.#full = false;
    this.#flush();
  }

  /** Handles the socket's close event. */
  ended(reason: string): void {
    if (this.#closed) return;
    this.#closed = true;
    this.#queue = [];
    for (const { onTaken } of this.#takers) onTaken();
    this.#takers = [];
    if (this.#stallTimer !== null) clearTimeout(this.#stallTimer);
    if (this.#closeTimer !== null) clearTimeout(this.#closeTimer);
    this.#drained?.resolve();
    this.#drained = null;
    const receiver = this.#receiver;
    this.#receiver = null;
    receiver?.onClose(this.#closing ?? reason);
  }

  readonly #flush = (): void => {
    this.#flushScheduled = false;
    this.#write();
    if (this.#closed) return;
    while (this.#takers.length > 0 && (this.#takers[0]?.position ?? 0) <= this.#writtenBytes) this.#takers.shift()?.onTaken();
    if (this.#head === this.#queue.length) {
      this.#queue = [];
      this.#head = 0;
      if (this.#closing !== null) this.#socket.end();
    } else if (this.#head > 1_024) {
      this.#queue.splice(0, this.#head);
      this.#head = 0;
    }
    if (this.#drained !== null && this.#acceptedBytes - this.#writtenBytes <= QUEUE_LOW_BYTES) {
      const { resolve } = this.#drained;
      this.#drained = null;
      resolve();
    }
  };

  #write(): void {
    const begin = this.#writtenBytes;
    while (!this.#closed && !this.#full && !this.#isPutOff && this.#head < this.#queue.length) {
      const left = this.#isServed ? Math.max(budgetLeft, TICK_CONNECTION_BYTES - (this.#writtenBytes - begin)) : Number.POSITIVE_INFINITY;
      if (left > 0) this.#writeSome(left);
      else this.#putOff();
    }
  }

  /** Defers the remaining writes to the next event loop iteration. */
  #putOff(): void {
    this.#isPutOff = true;
    setImmediate(() => {
      this.#isPutOff = false;
      this.#flush();
    });
  }

  #writeSome(mostBytes: number): void {
    const first = this.#queue[this.#head] as Uint8Array;
    const firstBytes = first.length - this.#headOffset;
    const alone = this.#head + 1 === this.#queue.length;
    let offered: number;
    let taken: number;
    if (firstBytes >= RECORD_BYTES || alone) {
      offered = Math.min(firstBytes, Math.max(mostBytes, RECORD_BYTES));
      taken = this.#socket.write(first, this.#headOffset, offered);
    } else {
      offered = this.#joinParts();
      taken = this.#socket.write(join, 0, offered);
    }
    // -1: the socket is closed, and its close handler will run.
    if (taken > 0) {
      this.#advance(taken);
      if (this.#isServed) spendBudget(taken);
    }
    if (taken < offered) {
      this.#full = true;
      this.#watchStall();
    }
  }

  /** Copies queued parts into `join`: those that fit, and as much of a larger one as fills the record that they began. */
  #joinParts(): number {
    let length = 0;
    let offset = this.#headOffset;
    for (let i = this.#head; i < this.#queue.length; i++) {
      const part = this.#queue[i] as Uint8Array;
      const partBytes = part.length - offset;
      if (partBytes >= RECORD_BYTES && length + partBytes > JOIN_BYTES) {
        const fill = Math.min(partBytes, Math.max(0, RECORD_BYTES - length));
        join.set(part.subarray(offset, offset + fill), length);
        return length + fill;
      }
      if (length + partBytes > JOIN_BYTES) return length;
      join.set(offset === 0 ? part : part.subarray(offset), length);
      length += partBytes;
      offset = 0;
    }
    return length;
  }

  #advance(count: number): void {
    this.#writtenBytes += count;
    let left = count;
    while (left > 0) {
      const partLeft = (this.#queue[this.#head] as Uint8Array).length - this.#headOffset;
      if (left < partLeft) {
        this.#headOffset += left;
        return;
      }
      left -= partLeft;
      // Release the part now, since the array is trimmed only occasionally.
      this.#queue[this.#head] = NO_BYTES;
      this.#head++;
      this.#headOffset = 0;
    }
  }

  #watchStall(): void {
    if (!this.#isServed || this.#stallTimer !== null) return;
    const writtenBytes = this.#writtenBytes;
    this.#stallTimer = setTimeout(() => {
      this.#stallTimer = null;
      if (!this.#full) return;
      if (this.#writtenBytes === writtenBytes) this.destroy(`the peer has read nothing for ${WRITE_STALL_MS / 1000} s`);
      else this.#watchStall();
    }, WRITE_STALL_MS);
    this.#stallTimer.unref();
  }
}

const NO_BYTES = new Uint8Array(0);
