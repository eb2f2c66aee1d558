/** Writes replies to the FUSE device: a fuse_out_header and a body, in one system call. */
import { ptr } from "bun:ffi";
import { writeFrom } from "#ffi/libc/libc.ts";
import { MappedMemory } from "#ffi/libc/memory.ts";
import { writev } from "#ffi/libc/writev.ts";
import { fuse_out_header } from "#ffi/libfuse3/kernel.ts";
import { iovec } from "#ffi/libfuse3/layout.ts";
import { storeU64 } from "./attributes.ts";
import { FUSE_UNIQUE_RESEND_HIGH } from "./requests.ts";

/** One page, which is all that the kernel then has to pin. The largest fixed-size reply takes a tenth of it. */
const MEMORY_BYTES = 4096;
/** Linux's IOV_MAX is 1024, including the header. Replies with more pieces are concatenated. */
const MAX_PIECES = 1000;

/** Identifies the request that a reply belongs to. */
export interface RequestId {
  readonly unique: number;
  /** Whether the kernel has resent the request, and expects the resend bit in the reply. */
  readonly isRepeated: boolean;
}

/** Methods return the number of bytes written, or -errno. */
export class ReplyWriter {
  /** The FUSE device. */
  readonly fd: number;
  /** Whether a reply was sent. A later error (a release that throws) must not cause a second one. */
  hasReplied = false;
  /** Keeps the pieces alive during writev(2): the vectors hold only their addresses, and a caller may have no further use for them. */
  sending: readonly Uint8Array[] | null = null;
  readonly #memory = new MappedMemory(MEMORY_BYTES);
  readonly #header = new Uint32Array(this.#memory.view.buffer, 0, fuse_out_header.SIZE / 4);
  /** The body that struct() sends. */
  readonly body = new Uint32Array(this.#memory.view.buffer, fuse_out_header.SIZE);
  readonly #vectors = new MappedMemory((1 + MAX_PIECES) * iovec.SIZE);
  readonly #vectorWords = new Uint32Array(this.#vectors.view.buffer);

  constructor(fd: number) {
    this.fd = fd;
    this.#putVector(0, this.#memory.address, fuse_out_header.SIZE);
  }

  /** A reply without a body. `errno` 0 is success. */
  status(to: RequestId, errno: number): number {
    return writeFrom(this.fd, this.#memory.address, this.#putHeader(to, errno, 0));
  }

  /** Sends the first `length` bytes of `body`. */
  struct(to: RequestId, length: number): number {
    return writeFrom(this.fd, this.#memory.address, this.#putHeader(to, 0, length));
  }

  /** Sends the pieces without copying them together. */
  pieces(to: RequestId, pieces: readonly Uint8Array[]): number {
    if (pieces.length > MAX_PIECES) return this.pieces(to, [Buffer.concat(pieces)]);
    this.sending = pieces;
    let count = 1;
    let length = 0;
    for (const piece of pieces) {
      // ptr() of an empty array is an Error object.
      if (piece.length === 0) continue;
      this.#putVector(count++, ptr(piece), piece.length);
      length += piece.length;
    }
    this.#putHeader(to, 0, length);
    const written = writev(this.fd, this.#vectors.address, count);
    this.sending = null;
    return written;
  }

  /** Returns the length of the whole reply. */
  #putHeader({ unique, isRepeated }: RequestId, errno: number, bodyLength: number): number {
    const header = this.#header;
    const length = fuse_out_header.SIZE + bodyLength;
    header[fuse_out_header.len / 4] = length;
    header[fuse_out_header.error / 4] = 0 - errno;
    storeU64(header, fuse_out_header.unique, unique);
    if (isRepeated) header[fuse_out_header.unique / 4 + 1] = (header[fuse_out_header.unique / 4 + 1] as number) + FUSE_UNIQUE_RESEND_HIGH;
    this.hasReplied = true;
    return length;
  }

  #putVector(index: number, address: number, length: number): void {
    storeU64(this.#vectorWords, index * iovec.SIZE + iovec.iov_base, address);
    storeU64(this.#vectorWords, index * iovec.SIZE + iovec.iov_len, length);
  }

  close(): void {
    this.#memory.close();
    this.#vectors.close();
  }
}
