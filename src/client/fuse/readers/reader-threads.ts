/**
 * The reader threads of a snapshot mount with staged data. Either they or the main thread read the FUSE device:
 *
 *   parked    the main thread reads it, as on any mount. A READ that suits the readers makes them serve.
 *   serving   the readers take all requests. They reply to those that the pool can serve, and forward the others to the main thread.
 *             They are parked when such reads stop, when one of them waits too long for the disk, and for a handover.
 *   ended     the datasets have changed, or a thread has died. A new group starts when all threads have exited.
 *
 * Readers keep no state for the kernel. So whenever they stop serving, the main thread takes their unfinished requests back
 * (request-slot.ts), and need not wait for their disk.
 *
 * They share the session's open file of the device. Closing a clone (FUSE_DEV_IOC_CLONE) would fail its requests when the process dies.
 */
import { ptr } from "bun:ffi";
import { pollUntil } from "#common/async/poll.ts";
import type { Logger } from "#common/log.ts";
import { beginFallback, endFallback } from "#common/metrics/fallbacks.ts";
import { FUSE_INTERRUPT, FUSE_READ, fuse_interrupt_in, fuse_read_in } from "#ffi/libfuse3/kernel.ts";
import type { RequestWatch } from "../loop/request-watch.ts";
import { Span } from "../loop/session-notes.ts";
import { BODY, type RequestReader } from "../wire/requests.ts";
import { type GroupOptions, ReaderGroup } from "./reader-group.ts";
import type { ReaderLink } from "./reader-link.ts";
import type { LoggedReply } from "./reply-log.ts";

/** Readers are parked after this time without a read that suits them, because forwarding delays all other requests. */
const QUIET_MS = 250;
/** A request that two checks at this interval find in the same slot goes back to the main thread, which can do without the disk. */
const CHECK_MS = 500;
/** The span of noted requests reaches this many checks back, by when the main thread has taken back any older request. */
const SPAN_CHECKS = 3;
/** A fault that ends each group must not start threads for ever. New datasets reset the count. */
const STARTS_MAX = 5;
/** An INTERRUPT overtakes its request by milliseconds, so only the last few can matter. */
const INTERRUPTS_MAX = 1_024;
/** A wipe waits this long for the threads to zero their memory. One whose disk hangs does that when the disk responds. */
const EXIT_WAIT = { everyMs: 2, timeoutMs: 10_000 };
const WITHOUT_READERS =
  "the reader threads have failed, so the main thread serves the staged files: see the log, and run kiseki mount --replace";

/** The staged data of a mount, as its session sees it. */
export interface ReaderSource {
  /** The number of threads for the present datasets, which may be 0. */
  readonly threadCount: number;
  /** Whether the pool's disk is in use. */
  readonly isReadable: boolean;
  /** Starts a thread that runs a ReaderLoop. */
  spawn(link: ReaderLink): Worker;
  /** Whether the readers would serve this read better than the main thread. `hasBacklog` tells whether other requests wait. */
  suits(ino: number, offset: number, size: number, hasBacklog: () => boolean): boolean;
  /** Counts a reader's READ in the cache's statistics. Returns whether it was worth a thread. */
  noteRead(reply: LoggedReply): boolean;
  /** Sets the function that is called when the datasets change, before any file of theirs does. */
  watch(onChange: () => void): void;
}

export interface ReaderParts {
  readonly source: ReaderSource;
  readonly session: Omit<GroupOptions["session"], "spanAddress">;
  /** The session's buffer. */
  readonly request: RequestReader;
  /** The queue of requests that the session handles before any from the device. */
  readonly queue: Uint8Array[];
  /** See RequestNotes.readerSpan. */
  readonly span: Float64Array;
  readonly watch: RequestWatch;
  readonly log: Logger;
  hasBacklog(): boolean;
}

export class ReaderThreads {
  readonly #parts: ReaderParts;
  /** The recent raw INTERRUPT requests, by the id of the request that each interrupts. */
  readonly #interrupts = new Map<number, Uint8Array>();
  /** The present threads, or null if there are none. */
  #group: ReaderGroup | null = null;
  #startCount = 0;
  #isClosed = false;
  #wasUseful = false;
  #usefulAtMs = 0;
  #checkedAtMs = 0;
  /** The id of the last request at each of the recent checks, the oldest first. */
  #lastAtChecks: number[] = [];

  constructor(parts: ReaderParts) {
    this.#parts = parts;
    parts.source.watch(() => {
      this.#startCount = 0;
      this.#group?.end();
      // The caller may be in the middle of replacing a dataset.
      setImmediate(() => this.#renewGroup());
    });
    this.#renewGroup();
  }

  /** The descriptor that announces the main thread's requests while the readers serve, and null otherwise. */
  get inputFd(): number | null {
    return this.#group?.isServing === true ? this.#group.socket : null;
  }

  /** Whether readers that have stopped serving may still have a request. */
  get isSettling(): boolean {
    return this.#group !== null && !this.#group.isServing && !this.#group.isSettled;
  }

  /** Queues the readers' requests for the main thread, counts their replies, and parks them if that is due. Call it between requests. */
  poll(): void {
    const group = this.#group;
    if (group === null || group.isSettled) return;
    group.collect(this.#parts.request.memory, this.#parts.queue, this.#count);
    if (group.isServing) this.#check(group, performance.now());
    else this.#renewGroup();
  }

  readonly #count = (reply: LoggedReply): void => {
    const { watch, source } = this.#parts;
    watch.times.of(reply.operation).ended(reply.ms, reply.error, reply.bytes);
    if (watch.watchers.size > 0) for (const watcher of watch.watchers) watcher(reply);
    if (reply.operation === "read" && source.noteRead(reply)) this.#wasUseful = true;
  };

  #check(group: ReaderGroup, nowMs: number): void {
    const { source, span } = this.#parts;
    if (this.#wasUseful) this.#usefulAtMs = nowMs;
    this.#wasUseful = false;
    if (nowMs - this.#usefulAtMs > QUIET_MS || !source.isReadable) group.park();
    if (nowMs - this.#checkedAtMs < CHECK_MS) return;
    this.#checkedAtMs = nowMs;
    if (group.checkStalled()) group.park();
    if (this.#lastAtChecks.push(span[Span.LAST] as number) > SPAN_CHECKS) span[Span.FIRST] = this.#lastAtChecks.shift() as number;
  }

  /** Lets the readers serve if the request in the buffer, which the main thread has read from the device, suits them. */
  considerServing(): void {
    const { request, source, span, hasBacklog } = this.#parts;
    if (request.opcode !== FUSE_READ || this.#group?.canServe !== true || !source.isReadable) return;
    const group = this.#group;
    const suits = source.suits(request.ino, request.u64(BODY + fuse_read_in.offset), request.u32(BODY + fuse_read_in.size), hasBacklog);
    // The source may just have found a dataset corrupt.
    if (!suits || group.isEnded) return;
    span.fill(request.unique);
    this.#lastAtChecks = [];
    this.#usefulAtMs = performance.now();
    group.serve();
  }

  /** Call it for each request in the buffer. It queues an INTERRUPT again that has overtaken its request on the way through a reader. */
  orderInterrupts(): void {
    const { request, queue } = this.#parts;
    const interrupts = this.#interrupts;
    if (request.opcode === FUSE_INTERRUPT) {
      interrupts.set(request.requestAt(BODY + fuse_interrupt_in.unique), new Uint8Array(request.data(0, request.length)));
      if (interrupts.size > INTERRUPTS_MAX) interrupts.delete(interrupts.keys().next().value as number);
      return;
    }
    const early = interrupts.get(request.unique);
    if (early !== undefined) queue.push(early.slice());
  }

  park(): void {
    this.#group?.park();
  }

  /** Resolves when the threads of released datasets can no longer reply, and have zeroed their keys and buffers. */
  async awaitEnded(): Promise<void> {
    const group = this.#group;
    if (group?.isEnded === true) await pollUntil(() => group.hasExited, EXIT_WAIT);
  }

  #renewGroup(): void {
    const { source, session, span, log } = this.#parts;
    if (this.#group !== null && !(this.#group.hasExited && this.#group.isSettled)) return;
    this.#group?.close();
    this.#group = null;
    const count = source.threadCount;
    endFallback("readers");
    if (this.#isClosed || count === 0) return;
    if (this.#startCount++ >= STARTS_MAX) {
      beginFallback("readers", WITHOUT_READERS);
      return;
    }
    try {
      this.#group = new ReaderGroup({
        count,
        session: { ...session, spanAddress: ptr(span) },
        spawn: (link) => source.spawn(link),
        onExit: () => this.#renewGroup(),
        log,
      });
    } catch (err) {
      log.warn({ err }, "cannot start the reader threads; the main thread serves the staged files");
      beginFallback("readers", WITHOUT_READERS);
    }
  }

  /** Ends the threads for good. */
  close(): void {
    this.#isClosed = true;
    this.#group?.close();
    this.#group = null;
  }
}
