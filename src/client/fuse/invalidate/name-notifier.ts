/** Writes the notifications for dentries. A thread that sleeps on a directory's lock keeps that directory, and another takes the rest. */

import type { Logger } from "#common/log.ts";
import type { PageSpan } from "./locked-pages.ts";
import { NotifierThread } from "./notifier-thread.ts";

/** A directory counts as blocked once its lock has not been free for this long. Most calls end sooner, even on a busy machine. */
export const BLOCKED_MS = 100;
/** How often busy threads are checked. */
const CHECK_MS = 5;
/** Limit on threads with a directory of their own. Each takes a few MiB. Beyond this, other directories wait. */
const OWN_THREADS_MAX = 64;

export class NameNotifier {
  readonly #fd: number;
  readonly #log: Logger;
  readonly #onBlocked: (directory: number) => void;
  /** The threads that are left with one directory each. */
  readonly #own = new Map<number, NotifierThread>();
  /** The notification in which each thread has stayed behind, until that returns. */
  readonly #abandoned = new Map<NotifierThread, PageSpan>();
  /** When a check first saw a thread at each notification. */
  readonly #seenAtMs = new WeakMap<PageSpan, number>();
  /** An idle thread is kept for the next time, because a thread takes some 20 ms to start. */
  #spare: NotifierThread | null = null;
  #shared: NotifierThread;
  #timer: Timer | null = null;
  #isClosed = false;

  constructor(fd: number, log: Logger, onBlocked: (directory: number) => void) {
    this.#fd = fd;
    this.#log = log;
    this.#onBlocked = onBlocked;
    this.#shared = new NotifierThread(fd, log);
  }

  /** See NotifierThread. */
  get started(): Promise<void> {
    return this.#shared.started;
  }

  /** Resolves to whether the kernel has found a dentry. */
  async send(directory: number, key: string, put: (view: DataView, at: number) => number): Promise<boolean> {
    // The span only tells which notification a thread is writing.
    const span = { ino: directory, start: 0n, end: 0n };
    for (;;) {
      const sent = (this.#own.get(directory) ?? this.#shared).enqueue(key, put, span);
      this.#watch();
      const outcome = await sent;
      if (outcome === "done" || outcome === "missed") return outcome === "done";
    }
  }

  #watch(): void {
    if (this.#timer !== null || this.#isClosed || (!this.#shared.isBusy && this.#own.size === 0)) return;
    this.#timer = setTimeout(() => {
      this.#timer = null;
      this.#retireIdle();
      for (const thread of [this.#shared, ...this.#own.values()]) this.#check(thread);
      this.#watch();
    }, CHECK_MS).unref();
  }

  #check(thread: NotifierThread): void {
    const span = this.#abandoned.get(thread) ?? thread.span;
    if (span === null) return;
    const nowMs = performance.now();
    const stuckMs = nowMs - this.#seenAtMs.getOrInsert(span, nowMs);
    if (stuckMs === 0 || !thread.isBlocked) return;
    if (stuckMs >= BLOCKED_MS) this.#onBlocked(span.ino);
    if (thread !== this.#shared || this.#own.size >= OWN_THREADS_MAX) return;
    this.#own.set(span.ino, thread);
    this.#shared = this.#spare ?? new NotifierThread(this.#fd, this.#log);
    this.#spare = null;
    this.#abandoned.set(thread, span);
    void thread.abandon(span).then(() => this.#abandoned.delete(thread));
  }

  #retireIdle(): void {
    for (const [directory, thread] of this.#own) {
      if (thread.isBusy) continue;
      this.#own.delete(directory);
      if (this.#spare === null) this.#spare = thread;
      else void thread.close();
    }
  }

  async close(): Promise<void> {
    this.#isClosed = true;
    if (this.#timer !== null) clearTimeout(this.#timer);
    await Promise.all([this.#shared, ...this.#own.values(), this.#spare].map((thread) => thread?.close()));
  }
}
