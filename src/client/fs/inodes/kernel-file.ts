/** What the kernel may have cached of one file, and the attributes that it is shown. */
import type { KernelView } from "../posix/kernel-view.ts";
import { maxOffset } from "../posix/offsets.ts";
import { type ByteSpan, SizeBounds } from "../posix/size-bounds.ts";
import { type Attr, copyAttr, type Offset } from "../posix/vfs.ts";
import type { InodeAttributes } from "../records/inode-record.ts";
import type { FileContent } from "./file-content.ts";

const NO_GENERATION = -1;

/** Implemented by Inode. */
interface CachedFile extends Attr {
  readonly stored: InodeAttributes;
  readonly openCount: number;
  readonly content: Pick<FileContent, "isMappable" | "noteZeroedByKernel">;
}

export class KernelFile implements KernelView {
  /** The kernel may cache pages that no recall would invalidate. */
  hasUnleasedPages = false;
  access: KernelView["access"] = null;
  wasRead = false;
  hasCachedWriters = false;
  /** A change of the content has cleared set-id bits. The kernel honours them until it has accepted newer attributes. */
  hasLostSetId = false;
  /** Open writable handles whose writes the kernel buffers (writeback_cache). */
  bufferingWriters = 0;
  readonly #file: CachedFile;
  #generation = NO_GENERATION;
  #bounds: SizeBounds | null = null;
  #hasChangedElsewhere = false;
  /** The end of other mounts' buffered writes, as of the last glimpse. */
  #glimpsedSize: Offset = 0;
  #truncates = 0;
  /** The attributes of the last glimpse while the file is open, and the number of flushes that may follow it without any new write. */
  #heldTimes: { readonly attr: Attr; readonly flushes: number } | null = null;

  constructor(file: CachedFile) {
    this.#file = file;
  }

  get openCount(): number {
    return this.#file.openCount;
  }

  // ---- attributes ----

  get shown(): Attr {
    return this.show(this.#file);
  }

  /** The attributes for a reply. A size below the glimpsed one would make the kernel cut the file under a concurrent read. */
  show(attr: Attr): Attr {
    const size = maxOffset(this.#file.size, this.#glimpsedSize);
    const held = this.#heldFor(attr);
    if (held === attr && size === attr.size) return attr;
    return { ...copyAttr(attr), size, mtimeNsec: held.mtimeNsec, ctimeNsec: held.ctimeNsec };
  }

  /**
   * The flush of an earlier write adds a nanosecond to a later write's times (../records/pending-attributes.ts). A glimpse has included
   * that write already, so its times stay while the file is open. Otherwise tar would find that an idle file has changed under it.
   */
  holdTimes(attr: Attr, flushes: number): void {
    if (this.openCount > 0 && this.#heldFor(attr) === attr) this.#heldTimes = { attr, flushes };
  }

  releaseTimes(): void {
    this.#heldTimes = null;
  }

  #heldFor(attr: Attr): Attr {
    if (this.#heldTimes === null) return attr;
    const { attr: held, flushes } = this.#heldTimes;
    const addedNs = Math.max(Math.abs(attr.mtimeNsec - held.mtimeNsec), Math.abs(attr.ctimeNsec - held.ctimeNsec));
    return attr.mtimeSec === held.mtimeSec && attr.ctimeSec === held.ctimeSec && addedNs <= flushes ? held : attr;
  }

  // ---- pages ----

  /** The file generation that the kernel's cached pages belong to, or -1 if it is unknown. */
  get generation(): number {
    return this.#generation;
  }

  /** Whether the cached pages belong to the stored generation. */
  get arePagesCurrent(): boolean {
    return this.#generation === this.#file.stored.generation;
  }

  markPagesCurrent(generation = this.#file.stored.generation): void {
    this.#generation = generation;
  }

  markPagesUnknown(): void {
    this.#generation = NO_GENERATION;
  }

  /** FUSE reports neither mmap(2) nor a store into a mapping, so any descriptor that could be mapped counts. */
  get mayHaveDirtyPages(): boolean {
    return this.bufferingWriters > 0 || (this.openCount > 0 && this.#file.content.isMappable);
  }

  /** Whether a dirty page may lie over a hole. A mapping gets such a page only from a READ. */
  get mayHaveFilledHoles(): boolean {
    return this.bufferingWriters > 0 || (this.wasRead && this.mayHaveDirtyPages);
  }

  noteZeroedByKernel(span: ByteSpan): void {
    this.#file.content.noteZeroedByKernel(span);
  }

  // ---- size ----

  get bounds(): SizeBounds | null {
    return this.#bounds;
  }

  trackSize(): SizeBounds {
    this.access ??= this.#file.stored;
    this.#bounds ??= new SizeBounds(this.#file.size, this.openCount > 0);
    return this.#bounds;
  }

  get hasChangedElsewhere(): boolean {
    return this.#hasChangedElsewhere;
  }

  /** How often this mount has truncated the file. */
  get truncates(): number {
    return this.#truncates;
  }

  #noteForeignSize(size: Offset): void {
    const bounds = this.trackSize();
    this.#hasChangedElsewhere = true;
    bounds.isSettled = false;
    // The replies about a closed file are not tracked, and any of them may carry this size.
    if (this.openCount === 0) bounds.include(size);
  }

  /** Records that the kernel may still have the inode from before an eviction or a handover, with any size up to `atMost`. */
  markSizeUnknown(atMost = this.#file.size): void {
    this.#noteForeignSize(atMost);
    for (const size of [0, atMost]) this.trackSize().include(size);
  }

  /** Call it before another mount's version replaces the stored attributes. */
  noteForeignChange(next: InodeAttributes): void {
    const { stored } = this.#file;
    if (next.size !== stored.size || (this.openCount > 0 && next.generation !== stored.generation)) this.#noteForeignSize(next.size);
  }

  /** Records that the inode was fetched with a lease, so no other mount buffers a write. */
  noteLease(): void {
    this.hasUnleasedPages = false;
    this.noteGlimpse(0);
  }

  /** Records where other mounts' buffered writes end. */
  noteGlimpse(end: Offset): void {
    if (end === 0 && this.#glimpsedSize === 0) return;
    this.#glimpsedSize = end;
    this.#noteForeignSize(maxOffset(this.#file.size, end));
  }

  /** Records a truncate by this mount, which has collected other mounts' writes beyond the new size. */
  noteTruncate(): void {
    this.#truncates++;
    this.#glimpsedSize = 0;
  }
}
