/** The attributes that the kernel may have cached of one file, and those that it is shown. */
import { type Access, type AttributesView, isSameAccess } from "../posix/kernel-view.ts";
import { maxOffset } from "../posix/offsets.ts";
import { SizeBounds } from "../posix/size-bounds.ts";
import { type Attr, copyAttr, type Offset } from "../posix/vfs.ts";
import type { InodeAttributes } from "../records/inode-record.ts";
import type { Openers } from "./openers.ts";

/** Implemented by Inode. */
export interface CachedFile extends Attr {
  readonly stored: InodeAttributes;
}

export class KernelAttributes implements AttributesView {
  readonly #file: CachedFile;
  readonly #openers: Openers;
  /** The latest mode and owner. null: only this mount has changed them. */
  #access: Access | null = null;
  #isAccessConfirmed = true;
  #hasForeignAccess = false;
  #hasLostSetId = false;
  #bounds: SizeBounds | null = null;
  #hasChangedElsewhere = false;
  /** The end of other mounts' buffered writes, as of the last glimpse. */
  #glimpsedSize: Offset = 0;
  #truncates = 0;
  /** The attributes of the last glimpse while the file is open, and the number of flushes that may follow it without any new write. */
  #heldTimes: { readonly attr: Attr; readonly flushes: number } | null = null;

  constructor(file: CachedFile, openers: Openers) {
    this.#file = file;
    this.#openers = openers;
  }

  /** Ends the state that lasts only while the file is open. */
  noteLastClose(): void {
    this.#heldTimes = null;
    this.#hasLostSetId = false;
    this.#bounds?.noteWriteReturned();
  }

  // ---- replies ----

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
    if (this.#openers.count > 0 && this.#heldFor(attr) === attr) this.#heldTimes = { attr, flushes };
  }

  #heldFor(attr: Attr): Attr {
    if (this.#heldTimes === null) return attr;
    const { attr: held, flushes } = this.#heldTimes;
    const addedNs = Math.max(Math.abs(attr.mtimeNsec - held.mtimeNsec), Math.abs(attr.ctimeNsec - held.ctimeNsec));
    return attr.mtimeSec === held.mtimeSec && attr.ctimeSec === held.ctimeSec && addedNs <= flushes ? held : attr;
  }

  // ---- mode and owner ----

  get hasForeignAccess(): boolean {
    return this.#hasForeignAccess;
  }

  get unconfirmedAccess(): Access | null {
    return this.#isAccessConfirmed ? null : this.#access;
  }

  noteAccess(access: Access): void {
    if (isSameAccess(access, this.#access ?? this.#file)) return;
    this.#access = { mode: access.mode, uid: access.uid, gid: access.gid };
    this.#isAccessConfirmed = false;
    this.#hasForeignAccess = true;
  }

  confirmAccess(access: Access): void {
    if (this.#access !== null && isSameAccess(access, this.#access)) this.#isAccessConfirmed = true;
  }

  /** Whether a change of the content has cleared set-id bits. The kernel honours them until it has accepted newer attributes. */
  get hasLostSetId(): boolean {
    return this.#hasLostSetId;
  }

  noteLostSetId(): void {
    this.#hasLostSetId = true;
  }

  // ---- size ----

  get bounds(): SizeBounds | null {
    return this.#bounds;
  }

  trackSize(): SizeBounds {
    this.#bounds ??= new SizeBounds(this.#file.size, this.#openers.count > 0);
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
    if (this.#openers.count === 0) bounds.include(size);
  }

  /** Records that the kernel may still have the inode from before an eviction or a handover, with any size up to `atMost`. */
  markSizeUnknown(atMost = this.#file.size): void {
    this.#noteForeignSize(atMost);
    for (const size of [0, atMost]) this.trackSize().include(size);
  }

  /** Takes the bounds that the mount's previous process had. */
  restoreBounds(atLeast: Offset, atMost: Offset): void {
    this.#bounds = new SizeBounds(atMost, true);
    this.#noteForeignSize(atMost);
    this.#bounds.include(atLeast);
  }

  /** Call it before another mount's version replaces the stored attributes. */
  noteForeignChange(next: InodeAttributes): void {
    const { stored } = this.#file;
    if (!isSameAccess(next, stored)) {
      this.#hasForeignAccess = true;
      this.noteAccess(next);
      // A GETATTR passes unchecked unless the size is tracked.
      if (this.#openers.count > 0) this.trackSize();
    }
    // Another mount's truncate has collected the glimpsed writes. Their end would let a mapping's writeback extend the file again.
    if (next.size < stored.size) this.#glimpsedSize = 0;
    if (next.size !== stored.size || (this.#openers.count > 0 && next.generation !== stored.generation)) this.#noteForeignSize(next.size);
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
