/** Counts the users of one inode on this mount. kernel-file.ts adds and removes them. */
import type { OpenersView } from "../posix/kernel-view.ts";

/**
 *   reader      O_RDONLY
 *   writer      O_WRONLY
 *   mappable    O_RDWR, so a shared mapping of it can dirty pages. A mapping keeps its handle open.
 *   buffering   any writable handle whose writes the kernel buffers (writeback_cache)
 */
export type HandleKind = "reader" | "writer" | "mappable" | "buffering";

export class Openers implements OpenersView {
  #count = 0;
  #readers = 0;
  #writers = 0;
  #mappable = 0;
  #buffering = 0;
  #hasCachedWriters = false;
  #hasUncachedWriter = false;

  get count(): number {
    return this.#count;
  }

  get hasReadOnlyHandles(): boolean {
    return this.#readers > 0;
  }

  get hasWriters(): boolean {
    return this.#writers > 0;
  }

  /** Whether an open handle can fill the kernel's page cache. */
  get hasReaders(): boolean {
    return this.#readers > 0 || this.isMappable;
  }

  /** Whether a shared mapping may dirty the file's pages. Their bases must then be among the known regions. */
  get isMappable(): boolean {
    return this.#mappable > 0;
  }

  get hasBufferingWriters(): boolean {
    return this.#buffering > 0;
  }

  /** FUSE reports neither mmap(2) nor a store into a mapping, so any descriptor that could be mapped counts. */
  get mayDirtyPages(): boolean {
    return this.hasBufferingWriters || this.isMappable;
  }

  get hasCachedWriters(): boolean {
    return this.#hasCachedWriters;
  }

  get hasUncachedWriter(): boolean {
    return this.#hasUncachedWriter;
  }

  noteCachedWriter(): void {
    this.#hasCachedWriters = true;
  }

  noteUncachedWriter(): void {
    this.#hasUncachedWriter = true;
  }

  /** Ends the state that lasts only while the file is open. */
  noteLastClose(): void {
    this.#hasCachedWriters = this.#hasUncachedWriter = false;
  }

  countPin(change: 1 | -1): void {
    this.#count += change;
  }

  /** Counts a handle by its kind. The handle also has a pin, which outlasts it. */
  countHandle(kind: HandleKind, change: 1 | -1): void {
    if (kind === "reader") this.#readers += change;
    else this.#writers += change;
    if (kind === "mappable") this.#mappable += change;
    else if (kind === "buffering") this.#buffering += change;
    if (change < 0 && this.#readers === this.#count - 1) this.#hasCachedWriters = false;
  }
}
