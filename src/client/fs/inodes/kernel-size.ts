/**
 * Bounds on the kernel's size of a file that other mounts change. The kernel ignores the size in a reply that races with a write, an
 * invalidation or another reply, and then reads, seeks and splices by its old one. So the size is set before the reply to a GETATTR.
 */
import { maxOffset, minOffset } from "../posix/offsets.ts";
import type { Offset } from "../posix/vfs.ts";

export class KernelSize {
  /** i_size is at least this once `raising` has resolved. */
  #atLeast: Offset;
  #atMost: Offset;
  /**
   * The end of this mount's writes. The kernel applies it only after their replies, which is too late for another mount's bytes below it.
   * null: there may be such bytes.
   */
  #writtenTo: Offset | null = null;
  /** The size in the last SETATTR reply. The kernel never ignores that, and has surely applied it only when the next write arrives. */
  #mayDropTo: Offset | null = null;
  #raising: Promise<unknown> | undefined;

  constructor(atLeast: Offset, atMost: Offset) {
    this.#atLeast = atLeast;
    this.#atMost = atMost;
  }

  get raising(): Promise<unknown> | undefined {
    return this.#raising;
  }

  /** Another mount has changed the file, and any reply may tell the kernel this size. */
  mayBe(size: Offset): void {
    this.#atLeast = minOffset(this.#atLeast, size);
    this.#atMost = maxOffset(this.#atMost, size);
    this.#writtenTo = null;
  }

  /** A write or fallocate is about to get its reply. */
  written(end: Offset): void {
    this.#mayDropTo = null;
    this.#atMost = maxOffset(this.#atMost, end);
    if (this.#writtenTo !== null) this.#writtenTo = maxOffset(this.#writtenTo, end);
  }

  /** The same for a SETATTR. */
  set(size: Offset): void {
    this.#atLeast = minOffset(this.#atLeast, size);
    this.#atMost = this.#mayDropTo = size;
    this.#writtenTo = null;
  }

  mayExceed(size: Offset): boolean {
    return this.#atMost > size;
  }

  lowered(size: Offset): void {
    this.#atMost = size;
  }

  /** Calls `raise` unless the kernel is known to have this size. */
  raiseTo(size: Offset, raise: (known: Offset) => Promise<void> | undefined): Promise<unknown> | undefined {
    const isKnown = size <= maxOffset(this.#atLeast, this.#writtenTo ?? 0);
    if (size <= (this.#mayDropTo ?? size)) this.#writtenTo ??= 0;
    if (isKnown) return this.#raising;
    const known = this.#atLeast;
    this.#atLeast = minOffset(size, this.#mayDropTo ?? size);
    this.#atMost = maxOffset(this.#atMost, size);
    const raising: Promise<unknown> = Promise.resolve(this.#raising)
      .then(() => raise(minOffset(known, this.#atLeast)))
      .then(() => {
        if (this.#raising === raising) this.#raising = undefined;
      });
    this.#raising = raising;
    return raising;
  }
}
