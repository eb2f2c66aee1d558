/**
 * Puts a small file into the page cache when it is opened (FUSE_NOTIFY_STORE), which saves the application the READ that would follow.
 *
 * The file must have no other handle, because a locked page would block the notification until this thread has replied to its READ. It must
 * have no stale page either, because one beyond the stored bytes would survive the open. So it qualifies in two cases:
 * - It was never open on this connection. A writer past the page cache (Opened.isSerial) does not count: it leaves no pages.
 * - The kernel has evicted it, and could keep its pages anyway. A FORGET can arrive late, so it is no proof that there are none.
 */
import { write } from "#ffi/libc/libc.ts";
import { fuse_notify_store_out, fuse_out_header } from "#ffi/libfuse3/kernel.ts";
import { putStore } from "./notifications.ts";

/** Larger files are in chunks, which are rarely cached at their first open. */
export const STORED_MAX_BYTES = 36 * 1024;
/** Inode numbers are hashed to this many slots of two bits (2 MiB). A collision only costs a READ or a needless store. */
const SLOTS = 2 ** 23;
const WAS_OPENED = 1;
const WAS_EVICTED = 2;
const HEADER_BYTES = fuse_out_header.SIZE + fuse_notify_store_out.SIZE;

export class PageStore {
  readonly #fd: number;
  readonly #slots = new Uint8Array(SLOTS / 4);
  readonly #bytes = new Uint8Array(HEADER_BYTES + STORED_MAX_BYTES);
  readonly #view = new DataView(this.#bytes.buffer);

  /** `fd`: the FUSE device of a new mount. A process that adopts a mount does not know which files were open. */
  constructor(fd: number) {
    this.#fd = fd;
  }

  /** Records an open, and returns whether the file qualifies. `keepsCache`: the kernel's pages of it, if any, are current. */
  opened(ino: number, keepsCache = false): boolean {
    const before = this.#stateOf(ino);
    this.#setState(ino, WAS_OPENED);
    return before === 0 || (before === WAS_EVICTED && keepsCache);
  }

  /** Records that the kernel has evicted an inode. */
  noteForgotten(ino: number): void {
    if (this.#stateOf(ino) === WAS_OPENED) this.#setState(ino, WAS_EVICTED);
  }

  #stateOf(ino: number): number {
    const slot = ino % SLOTS;
    return ((this.#slots[slot >>> 2] as number) >>> (2 * (slot & 3))) & 3;
  }

  #setState(ino: number, state: number): void {
    const slot = ino % SLOTS;
    const shift = 2 * (slot & 3);
    this.#slots[slot >>> 2] = ((this.#slots[slot >>> 2] as number) & ~(3 << shift)) | (state << shift);
  }

  /** Stores a file's whole content, of at most STORED_MAX_BYTES. Returns its size, or 0 if the kernel has refused it. */
  store(nodeId: number, pieces: readonly Uint8Array[]): number {
    let length = HEADER_BYTES;
    for (const piece of pieces) {
      this.#bytes.set(piece, length);
      length += piece.length;
    }
    putStore(this.#view, nodeId, length - HEADER_BYTES);
    const written = write(this.#fd, this.#bytes.subarray(0, length));
    // Plaintext that no later wipe would reach.
    this.#bytes.fill(0, HEADER_BYTES, length);
    return written === length ? length - HEADER_BYTES : 0;
  }
}
