/**
 * The pages that the kernel keeps locked for requests that wait. The rule that excludes deadlocks between mounts:
 *
 *     An invalidation never waits for the page of a request that may wait for another mount.
 *
 * That mount may itself be waiting for the invalidation. Leaving the page out is safe, because it holds no valid bytes:
 *
 *   READ    locks all its pages, and fills them only after its wait, from the state of that moment
 *   WRITE   locks its last page if that is partial and not cached. Only a blocked invalidation shows whether it is. Kernels without "fuse:
 *           fix write deadlock" (5.13) lock all its pages, even cached ones. So they are invalidated after the reply.
 *
 * Two waits are bounded by a timeout instead: that of a READ for its own mount's appends (client/fs/write/appends.ts), and that of a
 * writeback, whose pages are valid (notifier.ts).
 */
import type { Offset } from "#client/fs/posix/vfs.ts";

/** Bytes [start, end) of a file. */
export interface PageSpan {
  readonly ino: number;
  readonly start: bigint;
  readonly end: bigint;
}

interface Waiter extends PageSpan {
  /** Whether the pages are known to be locked. False: they may be. */
  isLocked: boolean;
  wasSkipped: boolean;
}

export class LockedPages {
  readonly #pageBytes: bigint;
  readonly #waiters = new Map<number, Set<Waiter>>();

  constructor(pageBytes: number) {
    this.#pageBytes = BigInt(pageBytes);
  }

  get isEmpty(): boolean {
    return this.#waiters.size === 0;
  }

  /** Registers a request. The result ends that, and returns the spans that invalidations have left out. */
  add(kind: "read" | "write", ino: number, offset: Offset, bytes: number): () => PageSpan[] {
    const pageOf = (position: bigint): bigint => position - (position % this.#pageBytes);
    const lastPage = pageOf(BigInt(offset) + BigInt(bytes - 1));
    const added: Waiter[] = [
      { start: pageOf(BigInt(offset)), end: lastPage },
      { start: lastPage, end: lastPage + this.#pageBytes },
    ]
      .filter(({ start, end }) => start < end)
      .map((span) => ({ ino, ...span, isLocked: kind === "read", wasSkipped: false }));
    const waiters = this.#waiters.getOrInsertComputed(ino, () => new Set());
    for (const waiter of added) waiters.add(waiter);
    return () => {
      for (const waiter of added) waiters.delete(waiter);
      if (waiters.size === 0) this.#waiters.delete(ino);
      return added.filter(({ wasSkipped }) => wasSkipped);
    };
  }

  /** The parts of the span to invalidate. Pages that may be locked are parts of their own, and come last. */
  around(span: PageSpan): PageSpan[] {
    let parts = [span];
    for (const waiter of this.#overlapping(span)) {
      const before = parts.map((part) => ({ ...part, end: least(part.end, waiter.start) }));
      const after = parts.map((part) => ({ ...part, start: greatest(part.start, waiter.end) }));
      const within = parts.map((part) => ({ ...part, start: greatest(part.start, waiter.start), end: least(part.end, waiter.end) }));
      waiter.wasSkipped ||= waiter.isLocked;
      parts = [...before, ...after, ...(waiter.isLocked ? [] : within)].filter(({ start, end }) => start < end);
    }
    return parts;
  }

  mayBlock(span: PageSpan): boolean {
    return this.#overlapping(span).length > 0;
  }

  /** The invalidation of this span sleeps in the kernel. */
  blocked(span: PageSpan): void {
    for (const waiter of this.#overlapping(span)) waiter.isLocked ||= waiter.start <= span.start && span.end <= waiter.end;
  }

  #overlapping({ ino, start, end }: PageSpan): Waiter[] {
    return [...(this.#waiters.get(ino) ?? [])].filter((waiter) => waiter.start < end && start < waiter.end);
  }
}

function least(a: bigint, b: bigint): bigint {
  return a < b ? a : b;
}

function greatest(a: bigint, b: bigint): bigint {
  return a > b ? a : b;
}
