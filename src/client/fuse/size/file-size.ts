/** Applies the rules of kernel-sizes.ts to the requests of one file. */
import type { KernelView } from "#client/fs/posix/kernel-view.ts";
import { addOffset, FILE_MAX_BYTES, maxOffset, minOffset } from "#client/fs/posix/offsets.ts";
import { type Attr, after, copyAttr, type Offset, type ReadResult, UNSEEN_PID } from "#client/fs/posix/vfs.ts";
import type { MaybePromise } from "#common/async/maybe-promise.ts";
import { withTimeout } from "#common/async/timeout.ts";
import { countingExpiry } from "#common/metrics/expired-waits.ts";
import { type SyscallKind, syscallOf } from "#common/process/system/current-syscall.ts";
import { bytesOf } from "../wire/replies.ts";
import { Resizer, type ResizerTools, STALLED_MS, withSize } from "./resizer.ts";

/** A request waits this long for an invalidation or a cut that it may itself be blocking, with a locked page or suspended writeback. */
const SELF_BLOCKED_MS = 250;
/** A READ needs a further round only if yet another truncate overtakes it. Writes wait meanwhile, so the rounds must end. */
const READ_ROUNDS_MAX = 16;

export class FileSize {
  readonly #view: KernelView;
  readonly #tools: ResizerTools;
  readonly #resizer: Resizer;
  /** The running lowerings, with the READs that wait for them. */
  readonly #lowerings = new Set<Promise<unknown>>();
  /** The last call whose reply has forced a size, until the kernel is known to have applied it. */
  #forcedBy: { readonly pid: number; readonly excludesWriters: boolean } | null = null;

  constructor(view: KernelView, tools: ResizerTools) {
    this.#view = view;
    this.#tools = tools;
    this.#resizer = new Resizer(view, tools);
  }

  get #mayBeTooLarge(): boolean {
    return (this.#view.attributes.bounds?.atMost ?? 0) > this.#view.shown.size;
  }

  get #mayBeTooSmall(): boolean {
    const { attributes, openers, shown } = this.#view;
    const { bounds } = attributes;
    // Beside an uncached writer, even this mount's own extensions need rule 1.
    return bounds !== null && (!bounds.isSettled || openers.hasUncachedWriter) && bounds.atLeast < shown.size;
  }

  get mayDiffer(): boolean {
    return this.#mayBeTooLarge || this.#mayBeTooSmall;
  }

  /** Records a request of this thread, which shows that its previous call has returned. */
  noteRequestOf(pid: number): void {
    if (pid !== UNSEEN_PID && this.#forcedBy?.pid === pid) this.#confirmForced();
  }

  #confirmForced(): void {
    this.#forcedBy = null;
    this.#view.attributes.bounds?.confirmForced();
  }

  /** Wraps the result of a request during which the kernel holds the inode's lock. */
  whileLocked<T>(pid: number, result: MaybePromise<T>): MaybePromise<T> {
    const { lock } = this.#resizer;
    if (this.#forcedBy?.excludesWriters === true) this.#confirmForced();
    else this.noteRequestOf(pid);
    this.#resizer.overshoot = null;
    lock.enter();
    return result instanceof Promise ? result.finally(() => lock.leave()) : after(lock.leave(), () => result);
  }

  // ---- rules 1 and 2 ----

  /** Gives the kernel the file's size, and resolves to that size. */
  async align(callersSyscall: () => Promise<SyscallKind>): Promise<Offset> {
    const view = this.#view;
    const resizer = this.#resizer;
    // A raise would make the kernel ignore the caller's reply, which is the last chance to lower the size.
    if (this.#mayBeTooLarge && !(await this.#holdingWrites(resizer.lower())) && !this.#tools.probe.isUsable) return view.shown.size;
    if (!this.#mayBeTooSmall) return view.shown.size;
    await resizer.lastCut;
    if (!view.openers.hasCachedWriters || !view.pages.wasRead) return await resizer.raise(!view.openers.hasCachedWriters);
    return await resizer.lock.whileHeld(callersSyscall, (isHeld) => resizer.raise(isHeld));
  }

  /** The attributes for the reply to a GETATTR. `isForIo`: a read or a seek has sent it, so the kernel needs only the size. */
  attributesFor(pid: number, seen: Attr, isForIo: boolean): MaybePromise<Attr> {
    this.noteRequestOf(pid);
    const { mode, uid, gid } = seen;
    const { access } = this.#view.attributes;
    const hasNewAccess = !isForIo && (mode !== access?.mode || uid !== access.uid || gid !== access.gid);
    if (hasNewAccess) this.#view.attributes.noteAccess(seen);
    // Aligning makes the kernel ignore the reply, and it would check permissions against the former mode.
    if (!this.mayDiffer || (hasNewAccess && !this.#tools.probe.isUsable)) return this.currentReply(seen);
    return this.align(() => syscallOf(pid)).then(async (size) => {
      if (hasNewAccess) await this.#resizer.refreshAttributes(seen);
      return size === this.#view.shown.size ? this.currentReply(seen) : withSize(seen, size);
    });
  }

  /** The attributes with the file's present size, for a reply that follows at once. */
  currentReply(seen: Attr): Attr {
    const { size } = this.#view.shown;
    this.#view.attributes.bounds?.include(size);
    return { ...copyAttr(seen), size };
  }

  /** A write's reply would make the kernel ignore a lower size, or raise it again. */
  #holdingWrites<T>(lowering: Promise<T>): Promise<T> {
    const held = lowering.finally(() => this.#lowerings.delete(held));
    this.#lowerings.add(held);
    return held;
  }

  // ---- rule 3 ----

  /** The result for the reply to a READ that fills pages. `read` repeats the request. */
  resultFor(offset: Offset, size: number, result: ReadResult, read: () => MaybePromise<ReadResult>): MaybePromise<ReadResult> {
    if (!this.#wouldBePadded(offset, size, result)) return this.#noteCached(offset, size, result);
    result.release?.();
    return this.#holdingWrites(this.#readAfterLowering(offset, size, read));
  }

  #wouldBePadded(offset: Offset, size: number, result: ReadResult): boolean {
    const bytes = bytesOf(result);
    return bytes < size && addOffset(offset, bytes) < (this.#view.attributes.bounds?.atMost ?? 0);
  }

  #noteCached(offset: Offset, size: number, result: ReadResult): ReadResult {
    const bytes = bytesOf(result);
    const end = addOffset(offset, bytes);
    if (bytes < size) this.#resizer.paddedFrom = minOffset(this.#resizer.paddedFrom, end);
    const { attributes, openers } = this.#view;
    // The kernel zeroes pages only for writers, and a later open drops the pages of a file that has changed.
    if ((openers.hasCachedWriters || openers.mayDirtyPages) && bytes > 0) attributes.bounds?.noteCachedTo(end);
    return result;
  }

  async #readAfterLowering(offset: Offset, size: number, read: () => MaybePromise<ReadResult>): Promise<ReadResult> {
    const { vfs, notifier } = this.#tools;
    const { ino } = this.#view.shown;
    const lower = async (): Promise<boolean> => {
      // The last glimpse may be older than the truncate.
      await vfs.getattr(ino);
      return await this.#resizer.lower();
    };
    for (let rounds = 1; ; rounds++) {
      const isLowered = await notifier.whileReadWaits(ino, offset, size, lower());
      const result = await read();
      if (!isLowered || !this.#wouldBePadded(offset, size, result) || rounds === READ_ROUNDS_MAX)
        return this.#noteCached(offset, size, result);
      result.release?.();
    }
  }

  // ---- rule 4 ----

  /** Call it before the reply to a write or a copy, after which the kernel's size is at least `end`. */
  beforeWriteReply(end: Offset): MaybePromise<void> {
    const { bounds } = this.#view.attributes;
    if (bounds === null) return;
    const needsWait = this.#lowerings.size > 0 || this.#resizer.lastCut !== null;
    if (needsWait || end > this.#view.shown.size || end > (bounds.cachedBeyondEnd?.start ?? end)) return this.#prepareWriteReply(end);
    bounds.noteWriteReply(end);
  }

  async #prepareWriteReply(end: Offset): Promise<void> {
    const resizer = this.#resizer;
    while (this.#lowerings.size > 0) await Promise.allSettled(this.#lowerings);
    await resizer.inTurn(async () => {
      if (resizer.lastCut !== null) await countingExpiry("write_during_cut", resizer.lastCut, SELF_BLOCKED_MS);
      const bounds = this.#view.attributes.trackSize();
      await resizer.dropBeyondEnd();
      bounds.noteWriteReply(end);
      const { ino, size } = this.#view.shown;
      if (end <= size) return;
      // The kernel is about to extend the file over the zeros that pad its last page.
      await this.#tools.notifier.invalidateRange(ino, size, FILE_MAX_BYTES);
      // A running open with O_TRUNC can reset the size before the probe has seen this one.
      const waitMs = this.#forcedBy?.excludesWriters === false ? SELF_BLOCKED_MS : STALLED_MS;
      resizer.overshoot = { end, expectedUntilMs: performance.now() + waitMs };
    });
  }

  /** Call it before the reply to a SETATTR or FALLOCATE, which hold the inode's lock. Resolves to the size that the reply may carry. */
  async beforeResizeReply(isTruncate: boolean): Promise<Offset> {
    const view = this.#view;
    if (!this.#mayBeTooSmall) return view.shown.size;
    if (isTruncate) await this.#noteZeroedByTruncate();
    const raising = Promise.resolve(this.#resizer.lastCut).then(() => this.#resizer.raise(true));
    if (!isTruncate) return minOffset(await raising, view.shown.size);
    return minOffset(await withTimeout(raising, SELF_BLOCKED_MS, () => view.shown.size), view.shown.size);
  }

  /**
   * A truncate suspends writeback, so a dirty page cannot be dropped before the reply. The kernel then zeroes other mounts' bytes in it, from
   * its own size on. A lower bound of that size is not enough, because the zeros below the size are a mapping's stores.
   */
  async #noteZeroedByTruncate(): Promise<void> {
    const view = this.#view;
    const bounds = view.attributes.trackSize();
    const cached = bounds.cachedBeyondEnd;
    if (cached === null || !view.attributes.hasChangedElsewhere || !view.openers.mayDirtyPages) return;
    const start = (await this.#resizer.observe()) ?? maxOffset(cached.start, bounds.atLeast);
    view.pages.noteZeroedByKernel({ start, end: maxOffset(cached.end, bounds.cachedBeyondEnd?.end ?? 0) });
  }

  /** Wraps the result of a truncate, up to its reply. */
  whileTruncating<T>(result: Promise<T>): Promise<T> {
    const resizer = this.#resizer;
    const truncating = Promise.allSettled([resizer.truncating, result]).then(() => {
      if (resizer.truncating === truncating) resizer.truncating = null;
    });
    resizer.truncating = truncating;
    return result;
  }

  /** Records a reply whose size the kernel always takes. `excludesWriters`: it does so before the next call gets the inode's lock. */
  noteForcedReply(pid: number, size: Offset, excludesWriters: boolean): void {
    const { bounds } = this.#view.attributes;
    if (bounds === null) return;
    bounds.noteForcedReply(size);
    bounds.isSettled &&= excludesWriters && size === this.#view.shown.size;
    this.#forcedBy = { pid, excludesWriters };
    this.#resizer.overshoot = null;
  }
}
