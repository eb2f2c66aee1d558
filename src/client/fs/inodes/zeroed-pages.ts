/**
 * Keeps readers from the zeros that the kernel puts over another mount's bytes at the end of a file.
 *
 * A READ fills the last page even beyond i_size. A cached write or fallocate further on takes those bytes for a hole, and zeroes them in the
 * page (Linux 7.3, and kernels with a backport of "fuse: zero the partial EOF page when extending a file"). No reader gets there until i_size
 * grows, so the page is invalidated first:
 *
 *   by that call   before its reply
 *   by a raise     together with it. A writer reads i_size, waits for the page's lock, zeroes, and only then sends its request. So a
 *                  raise waits until no writer can be between these steps: one has sent its request, or nothing has locked the page lately.
 */
import { withTimeout } from "#common/async/timeout.ts";
import { maxOffset, minOffset } from "../posix/offsets.ts";
import { type Attr, type KernelCache, type Offset, UNSEEN_PID } from "../posix/vfs.ts";

/** For a writer that has waited for the page to get a CPU and send its request: several time slices. */
const WAKE_MS = 50;
/** Readers that keep refilling the page must not starve a raise. */
const ATTEMPTS_MAX = 40;

/** The calls of one file that hold its pages or its lock in the kernel. */
export class CallsInKernel {
  /** Each holds the inode's lock, and is past its zeroing. */
  writes = 0;
  /** Several threads have read or written the file. */
  isConcurrent = false;
  readonly #reads = new Set<{ readonly end: Offset }>();
  #pid: number | null = null;
  #change: PromiseWithResolvers<void> | null = null;

  /** Resolves when a write begins or a read ends. */
  get changed(): Promise<void> {
    this.#change ??= Promise.withResolvers();
    return this.#change.promise;
  }

  #notify(): void {
    this.#change?.resolve();
    this.#change = null;
  }

  usedBy(pid: number): void {
    this.#pid ??= pid;
    this.isConcurrent ||= pid !== this.#pid || pid === UNSEEN_PID;
  }

  writeBegins(): void {
    this.writes++;
    this.#notify();
  }

  whileReading<T>(end: Offset, reading: Promise<T>): Promise<T> {
    const read = { end };
    this.#reads.add(read);
    return reading.finally(() => {
      this.#reads.delete(read);
      this.#notify();
    });
  }

  isReadBeyond(offset: Offset): boolean {
    return this.#reads.values().some(({ end }) => end > offset);
  }
}

export class ZeroedPages {
  /** The kernel's i_size is at least this when the next write begins. */
  #atLeast: Offset;
  /** The end of the bytes that READs may have cached. */
  #readTo: Offset = 0;
  /** performance.now() of the last reply to a READ beyond `atLeast`. */
  #readAtMs = Number.NEGATIVE_INFINITY;
  /** A raise that is on its way. A READ waits for it, and so fails it if it has locked the page first. */
  attempt: Promise<unknown> | null = null;
  /** The last raise that needs the running write to keep the inode's lock. */
  behindWrite: Promise<void> | null = null;

  constructor(atLeast: Offset) {
    this.#atLeast = atLeast;
  }

  /** The kernel may have been told of this size. */
  mayBe(size: Offset): void {
    this.#atLeast = minOffset(this.#atLeast, size);
  }

  /** A READ gets its reply, with bytes up to `end`. */
  read(end: Offset): void {
    this.#readTo = maxOffset(this.#readTo, end);
    if (end >= this.#atLeast) this.#readAtMs = performance.now();
  }

  /** All pages that were read so far are being invalidated. */
  invalidated(): void {
    this.#readTo = 0;
  }

  /** The kernel treats everything between its i_size and `holeEnd` as a hole, then raises i_size to `newSize`. The caller invalidates the result. */
  extend(holeEnd: Offset, newSize: Offset): { start: Offset; end: Offset } | null {
    const [start, end] = [this.#atLeast, minOffset(holeEnd, this.#readTo)];
    this.#atLeast = maxOffset(start, newSize);
    return start < end ? { start, end } : null;
  }

  /** Raises i_size, which is at least `known`. */
  async raise(kernel: KernelCache, calls: CallsInKernel, known: Offset, current: () => Attr): Promise<void> {
    const start = (): Offset => maxOffset(known, this.#atLeast);
    for (let attempts = 0; attempts < ATTEMPTS_MAX && calls.writes === 0 && start() < current().size; attempts++) {
      await kernel.beforeSize?.(current());
      const wakeMs = calls.isConcurrent ? this.#readAtMs + WAKE_MS - performance.now() : 0;
      if (calls.writes > 0) break;
      if (calls.isReadBeyond(start())) await calls.changed;
      else if (wakeMs > 0) await withTimeout(calls.changed, wakeMs);
      else if (await this.#attempt(kernel, start(), current())) return;
    }
    const dropped = start() < this.#readTo ? kernel.invalidateRange(current().ino, start(), this.#readTo) : Promise.resolve();
    this.behindWrite = dropped.then(() => kernel.raiseSize?.(current()));
    await this.behindWrite;
  }

  async #attempt(kernel: KernelCache, start: Offset, attr: Attr): Promise<boolean> {
    this.attempt = kernel.raiseSizeFrom?.(attr, start) ?? null;
    const isRaised = (await this.attempt) === true;
    this.attempt = null;
    return isRaised;
  }
}
