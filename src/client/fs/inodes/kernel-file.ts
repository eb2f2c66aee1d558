/** The kernel's state of one file, in three parts. Every open and close passes through here, so this is where that state ends. */
import type { KernelView } from "../posix/kernel-view.ts";
import type { Attr } from "../posix/vfs.ts";
import { type CachedFile, KernelAttributes } from "./kernel-attributes.ts";
import { KernelPages } from "./kernel-pages.ts";
import { type HandleKind, Openers } from "./openers.ts";

export class KernelFile implements KernelView {
  readonly openers = new Openers();
  readonly pages: KernelPages;
  readonly attributes: KernelAttributes;

  constructor(file: CachedFile) {
    this.pages = new KernelPages(file, this.openers);
    this.attributes = new KernelAttributes(file, this.openers);
  }

  get shown(): Attr {
    return this.attributes.shown;
  }

  /** Counts the inode as open, for a handle or for a call that needs it to stay. */
  pin(): void {
    this.openers.countPin(1);
  }

  unpin(): void {
    this.openers.countPin(-1);
    if (this.openers.count > 0) return;
    this.openers.noteLastClose();
    this.attributes.noteLastClose();
  }

  /** Call it after the handle's pin(). */
  addHandle(kind: HandleKind): void {
    this.openers.countHandle(kind, 1);
  }

  /** Call it before the handle's unpin(). */
  removeHandle(kind: HandleKind): void {
    this.openers.countHandle(kind, -1);
    if (!this.openers.isMappable) this.pages.forgetMappings();
  }

  /** Records that the inode was fetched with a lease, so no other mount buffers a write. */
  noteLease(): void {
    this.pages.clearUnleased();
    this.attributes.noteGlimpse(0);
  }
}
