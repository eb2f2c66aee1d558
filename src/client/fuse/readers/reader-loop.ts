/** The request loop of one reader thread. It never returns to the event loop. reader-threads.ts has the rules. */
import { toArrayBuffer } from "bun:ffi";
import { constants } from "node:os";
import { touchPages } from "#client/fs/journal/landing.ts";
import { Errno } from "#client/fs/posix/errno.ts";
import { type Attr, IMMUTABLE_OPEN, type Name, OpenFlag, type ReadResult } from "#client/fs/posix/vfs.ts";
import { orDefault } from "#common/or-default.ts";
import { EAGAIN, ECONNABORTED, EINTR, ENODEV, ENOENT } from "#ffi/libc/constants.ts";
import { ExclusiveWait } from "#ffi/libc/epoll.ts";
import { LibcError } from "#ffi/libc/errors.ts";
import { asPointer, read, writeFrom } from "#ffi/libc/libc.ts";
import * as k from "#ffi/libfuse3/kernel.ts";
import { FOREVER_SEC } from "../invalidate/immutable-cache.ts";
import { Span } from "../loop/session-notes.ts";
import { timeout } from "../wire/attributes.ts";
import { KnownInodes } from "../wire/known-inodes.ts";
import { NodeIdTable } from "../wire/node-ids.ts";
import { bytesOf, Replies } from "../wire/replies.ts";
import { ReplyWriter } from "../wire/reply-writer.ts";
import { BODY, RequestReader } from "../wire/requests.ts";
import { Duty, type ReaderLink } from "./reader-link.ts";
import { type ReaderOperation, ReplyLog } from "./reply-log.ts";
import { RequestSlot, SLOT_REQUEST_BYTES, SlotState } from "./request-slot.ts";

/** The type of all terminal ioctls. Python calls isatty(3) for each file that it opens, and the C libraries use different ones for that. */
const TERMINAL_IOCTL_TYPE = 0x54;
/** The kernel always wakes the first waiting thread. After this much work a reader goes to the end of the queue, which spreads the load. */
const TIME_SLICE_MS = 2;
/** The pause while the main thread's socket is full. */
const FORWARD_RETRY_MS = 1;
/** Each lookup or block leaves about 2 KiB of a cipher's state, which the engine does not count, and so would hardly ever collect. */
const CIPHERS_BEFORE_COLLECTING = 1_024;

/** The files that a reader can serve. The calls block. null or an error leaves the request to the main thread. */
export interface ReaderFiles {
  lookup(directory: number, name: Name): Attr | null;
  /** The result is valid until the next call. */
  read(ino: number, offset: number, size: number): ReadResult | null;
  /** The number of blocks that the last read() has taken from the pool's data files. */
  readonly blocks: number;
}

export class ReaderLoop implements Disposable {
  readonly #link: ReaderLink;
  readonly #files: ReaderFiles;
  readonly #request = new RequestReader();
  readonly #requestStart = this.#request.data(0, SLOT_REQUEST_BYTES);
  readonly #writer: ReplyWriter;
  readonly #replies: Replies;
  readonly #slot: RequestSlot;
  readonly #log: ReplyLog;
  readonly #span: Float64Array;
  readonly #knownInodes: KnownInodes;
  readonly #input: ExclusiveWait;
  #begunAtMs = 0;
  #workedMs = 0;
  #ciphers = 0;

  constructor(link: ReaderLink, files: ReaderFiles) {
    this.#link = link;
    this.#files = files;
    this.#slot = new RequestSlot(link.slot);
    this.#log = new ReplyLog(link.log);
    this.#span = new Float64Array(toArrayBuffer(asPointer(link.spanAddress), 0, Span.BYTES));
    this.#knownInodes = KnownInodes.viewOf(link.knownInodes);
    this.#input = new ExclusiveWait(link.device, link.socket);
    this.#writer = new ReplyWriter(link.device);
    const nodeIds = new NodeIdTable();
    this.#request.rootIno = nodeIds.rootIno = link.rootIno;
    const forever = timeout(FOREVER_SEC);
    const timeouts = { attrTimeout: forever, entryTimeout: forever, negativeTimeout: forever };
    this.#replies = new Replies(this.#writer, { ...timeouts, owner: link.owner, nodeIds });
  }

  get #duty(): number {
    return Atomics.load(this.#link.duty, 0);
  }

  /** Returns when the main thread has ended the group, or after the unmount. @throws LibcError */
  run(): void {
    const { address, length } = this.#request.memory;
    touchPages(this.#requestStart, 0, SLOT_REQUEST_BYTES);
    for (;;) {
      // The main thread sets the duty before it looks at the slots, so one of the two threads sees the other's change.
      this.#slot.state = SlotState.atDevice;
      const duty = this.#duty;
      const got = duty === Duty.serving ? read(this.#link.device, address, length) : 0;
      if (got > 0) this.#handle(got);
      this.#slot.state = SlotState.idle;
      // ECONNABORTED means that the unmount came during the read.
      if (duty === Duty.ended || got === -ENODEV || got === -ECONNABORTED) return;
      if (duty === Duty.parked) Atomics.wait(this.#link.duty, 0, Duty.parked);
      else if (got === -EAGAIN) this.#awaitRequest();
      else if (got > 0) this.#collectGarbage();
      // ENOENT means that the caller was interrupted before its request was read.
      else if (got !== -EINTR && got !== -ENOENT) throw new LibcError("read(/dev/fuse)", -got);
    }
  }

  #awaitRequest(): void {
    if (this.#workedMs >= TIME_SLICE_MS) {
      this.#workedMs = 0;
      this.#input.requeue();
    }
    this.#input.wait();
  }

  #collectGarbage(): void {
    if (this.#ciphers < CIPHERS_BEFORE_COLLECTING) return;
    this.#ciphers = 0;
    Bun.gc(false);
  }

  #handle(length: number): void {
    const { unique, opcode, isRepeated } = this.#request;
    if (unique > (this.#span[Span.LAST] as number)) this.#span[Span.LAST] = unique;
    // An immutable mount keeps no state for the kernel's inodes.
    if (opcode === k.FUSE_FORGET || opcode === k.FUSE_BATCH_FORGET) return;
    this.#begunAtMs = performance.now();
    if (isRepeated || length > SLOT_REQUEST_BYTES || this.#log.isFull || !this.#serve()) this.#forward(length);
  }

  /** Returns false if the request must be forwarded. */
  #serve(): boolean {
    const request = this.#request;
    const needsCheck = this.#link.squashesRoot && request.uid === 0;
    switch (request.opcode) {
      case k.FUSE_READ:
        return this.#read();
      case k.FUSE_LOOKUP:
        // The main thread records the root's names for a wipe.
        return !needsCheck && request.ino !== request.rootIno && this.#lookup();
      case k.FUSE_OPEN:
        if (needsCheck || this.#link.skipsOpen) return false;
        if ((request.u32(BODY + k.fuse_open_in.flags) & (OpenFlag.O_ACCMODE | OpenFlag.O_TRUNC)) !== OpenFlag.O_RDONLY) return false;
        this.#count("open");
        return isAccepted(this.#replies.opened(request, IMMUTABLE_OPEN));
      case k.FUSE_RELEASE:
        this.#count("release");
        return isAccepted(this.#replies.ok(request));
      case k.FUSE_IOCTL:
        if (((request.u32(BODY + k.fuse_ioctl_in.cmd) >>> 8) & 0xff) !== TERMINAL_IOCTL_TYPE) return false;
        this.#count("ioctl");
        return isAccepted(this.#writer.status(request, Errno.ENOTTY));
      default:
        return false;
    }
  }

  #read(): boolean {
    const request = this.#request;
    const offset = request.offset(BODY + k.fuse_read_in.offset);
    const size = request.u32(BODY + k.fuse_read_in.size);
    if (typeof offset !== "number" || !Number.isSafeInteger(offset + size)) return false;
    const result = this.#usePool(() => this.#files.read(request.ino, offset, size));
    try {
      if (!this.#slot.withdraw()) return true;
      if (result === null || this.#duty === Duty.ended) return false;
      this.#ciphers += this.#files.blocks;
      this.#count("read", bytesOf(result), this.#files.blocks);
      return isAccepted(this.#writer.pieces(request, result.pieces));
    } finally {
      result?.release?.();
    }
  }

  #lookup(): boolean {
    const request = this.#request;
    const attr = this.#usePool(() => this.#files.lookup(request.ino, request.lastName(BODY)));
    if (!this.#slot.withdraw()) return true;
    // A wipe invalidates only the known inodes. The main thread adds the neighbours of each, so few lookups go there.
    if (attr === null || this.#duty === Duty.ended || !this.#knownInodes.has(attr.ino)) return false;
    this.#count("lookup");
    return isAccepted(this.#replies.entry(request, attr, true));
  }

  /** Offers the request to the main thread while `work` may wait for the disk. The caller must withdraw it. */
  #usePool<T>(work: () => T | null): T | null {
    this.#slot.offer(this.#requestStart);
    this.#ciphers++;
    // After a fault, the main thread meets it too, records it, and turns to the node.
    return orDefault(null, work);
  }

  /** Call it before the reply, so that an application finds its own requests in the statistics. */
  #count(operation: ReaderOperation, bytes = 0, blocks = 0): void {
    const ms = performance.now() - this.#begunAtMs;
    this.#workedMs += ms;
    this.#log.add(operation, this.#request, ms, bytes, blocks);
  }

  #forward(length: number): void {
    for (;;) {
      const sent = writeFrom(this.#link.socket, this.#request.memory.address, length);
      // The main thread closes its end when the session is over.
      if (sent >= 0 || sent === -constants.errno.EPIPE) return;
      if (sent === -constants.errno.EMSGSIZE) break;
      Bun.sleepSync(FORWARD_RETRY_MS);
    }
    // Only a WRITE is too large for the socket. It arrives if the kernel does not know that the mount is read-only.
    this.#writer.status(this.#request, Errno.EROFS);
  }

  [Symbol.dispose](): void {
    this.#input.close();
    this.#writer.close();
    this.#request.close();
  }
}

/** Whether a reply has ended its request. ENOENT and ENODEV mean that the caller or the mount is gone. */
function isAccepted(written: number): boolean {
  return written >= 0 || written === -ENOENT || written === -ENODEV;
}
