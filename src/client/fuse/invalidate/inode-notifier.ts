/**
 * Invalidates attributes and pages, by the rule of locked-pages.ts. The kernel locks a page before we see its request, so a thread can still
 * run into one, and nothing interrupts it there. Another thread then takes over its work.
 */

import { FILE_MAX_BYTES } from "#client/fs/posix/offsets.ts";
import type { Offset } from "#client/fs/posix/vfs.ts";
import type { Logger } from "#common/log.ts";
import { pageBytes } from "#ffi/libc/libc.ts";
import { type NodeIdTable, swapRoot } from "../wire/node-ids.ts";
import { LockedPages, type PageSpan } from "./locked-pages.ts";
import { putInvalidateInode, putSize } from "./notifications.ts";
import { NotifierThread, type Outcome } from "./notifier-thread.ts";

/** How often the thread is checked while both requests and invalidations wait. */
const CHECK_MS = 1;
/** Limit on blocked threads. Each takes a few MiB until its request has its reply. Beyond this, invalidations wait. */
const BLOCKED_THREADS_MAX = 64;
/** The idle threads that are kept for the next time, because a thread takes some 20 ms to start. One write can block two. */
const SPARE_THREADS_MAX = 2;

export class InodeNotifier {
  readonly #fd: number;
  readonly #nodeIds: NodeIdTable;
  readonly #log: Logger;
  readonly #locked = new LockedPages(pageBytes());
  readonly #blocked = new Set<NotifierThread>();
  readonly #spare: NotifierThread[] = [];
  /** For each inode, the function that ends the wait of unlessBlocked(). */
  readonly #onBlocked = new Map<number, () => void>();
  #thread: NotifierThread;
  #timer: Timer | null = null;
  #isClosed = false;

  constructor(fd: number, nodeIds: NodeIdTable, log: Logger) {
    this.#fd = fd;
    this.#nodeIds = nodeIds;
    this.#log = log;
    this.#thread = new NotifierThread(fd, log);
  }

  /** The pages that are being invalidated at this moment. */
  get currentSpan(): PageSpan | null {
    return this.#thread.span;
  }

  async attributes(ino: number, generation: number): Promise<void> {
    for (let isSent = false; !isSent;) isSent = await this.#send(ino, generation, null);
  }

  /** Invalidates a span of pages, and the attributes too. */
  async pages(span: PageSpan, generation: number): Promise<void> {
    const parts = this.#locked.around(span);
    if (parts.length === 0) return await this.attributes(span.ino, generation);
    await Promise.all(parts.map(async (part) => (await this.#send(span.ino, generation, part)) || (await this.pages(part, generation))));
  }

  /** Raises the kernel's size of a file. */
  async size(ino: number, generation: number, size: bigint): Promise<void> {
    for (let isSent = false; !isSent;) isSent = await this.#sendSize(ino, generation, size);
  }

  async #sendSize(ino: number, generation: number, size: bigint): Promise<boolean> {
    const put = (view: DataView, at: number): number => putSize(view, at, swapRoot(ino, this.#nodeIds.rootIno), generation, size);
    // The notification has had its effect by the time that it blocks.
    return (await this.#enqueue(`size ${ino} ${generation} ${size}`, put, { ino, start: size - 1n, end: size })) !== "unsent";
  }

  /** See LockedPages.add. */
  requestWaits(kind: "read" | "write", ino: number, offset: Offset, bytes: number): () => PageSpan[] {
    const end = this.#locked.add(kind, ino, offset, bytes);
    this.#watch();
    return end;
  }

  /** The result of `work`, or undefined once a notification sleeps on a page of this file. The caller holds the inode's lock. */
  unlessBlocked<T>(ino: number, work: Promise<T>): Promise<T | undefined> {
    const blocked = new Promise<undefined>((resolve) => this.#onBlocked.set(ino, () => resolve(undefined)));
    this.#watch();
    return Promise.race([work, blocked]).finally(() => this.#onBlocked.delete(ino));
  }

  async #send(ino: number, generation: number, span: PageSpan | null): Promise<boolean> {
    const from = span?.start ?? null;
    const bytes = span === null || span.end >= FILE_MAX_BYTES ? 0 : span.end - span.start;
    const put = (view: DataView, at: number): number =>
      putInvalidateInode(view, at, swapRoot(ino, this.#nodeIds.rootIno), generation, from, bytes);
    return ["done", "missed"].includes(await this.#enqueue(`${ino} ${generation} ${from} ${bytes}`, put, span));
  }

  #enqueue(key: string, put: (view: DataView, at: number) => number, span: PageSpan | null): Promise<Outcome> {
    const sent = this.#thread.enqueue(key, put, span);
    this.#watch();
    return sent;
  }

  #watch(): void {
    if (this.#timer !== null || (this.#locked.isEmpty && this.#onBlocked.size === 0) || !this.#thread.isBusy || this.#isClosed) return;
    this.#timer = setTimeout(() => {
      this.#timer = null;
      this.#replaceIfBlocked();
      this.#reportIfBlocked();
      this.#watch();
    }, CHECK_MS);
  }

  #reportIfBlocked(): void {
    const { span } = this.#thread;
    const onBlocked = span === null ? undefined : this.#onBlocked.get(span.ino);
    if (onBlocked !== undefined && this.#thread.isBlocked) onBlocked();
  }

  #replaceIfBlocked(): void {
    const thread = this.#thread;
    const { span } = thread;
    if (span === null || !this.#locked.mayBlock(span) || this.#blocked.size >= BLOCKED_THREADS_MAX) return;
    if (!thread.isBlocked || thread.span !== span) return;
    this.#locked.blocked(span);
    this.#blocked.add(thread);
    this.#thread = this.#spare.pop() ?? new NotifierThread(this.#fd, this.#log);
    void thread.abandon(span).then(() => {
      this.#blocked.delete(thread);
      if (this.#spare.length < SPARE_THREADS_MAX) this.#spare.push(thread);
      else void thread.close();
    });
  }

  /** See Notifier. */
  unmount(mountpoint: string, flags: number): Promise<boolean> {
    return this.#thread.unmount(mountpoint, flags);
  }

  async close(): Promise<void> {
    this.#isClosed = true;
    if (this.#timer !== null) clearTimeout(this.#timer);
    await Promise.all([this.#thread, ...this.#blocked, ...this.#spare].map((thread) => thread.close()));
  }
}
