/**
 * An empty fuseblk filesystem that is attached nowhere. From Linux 6.18 on, sync(2) sends it SYNCFS and waits for the reply. It ends with
 * its descriptors, and so does its loop device.
 *
 * sync(2) visits the filesystems in the order of their creation, including those that are created while it waits (iterate_supers() in
 * fs/super.c). So a new one can take over the callers of an old one: create it first, and then release them.
 */
import { close, closeSync, constants, openSync } from "node:fs";
import { constants as osConstants } from "node:os";
import { EAGAIN } from "#ffi/libc/constants.ts";
import { mountDetached } from "#ffi/libc/detached-mount.ts";
import { read, write } from "#ffi/libc/libc.ts";
import { attachEmptyLoopDevice } from "#ffi/libc/loop-device.ts";
import { MappedMemory } from "#ffi/libc/memory.ts";
import { fuse_in_header, fuse_init_out, fuse_out_header } from "#ffi/libfuse3/kernel.ts";
import { FUSE_INIT_EXT } from "#ffi/libfuse3/passthrough.ts";
import { FUSE_REQUEST_TIMEOUT_FLAGS2, FUSE_SYNCFS, fuse_init_out_timeout } from "#ffi/libfuse3/syncfs.ts";

/**
 * The kernel aborts the connection when a request has waited this long, which frees sync(2) from a process that is frozen. It allows no
 * shorter time, and checks only once in that time.
 */
const REQUEST_TIMEOUT_SEC = 15;
/** The first protocol with that timeout. */
const PROTOCOL = { major: 7, minor: 43 };
/** FUSE_MIN_READ_BUFFER */
const REQUEST_BYTES = 8_192;

export class DetachedFilesystem implements Disposable {
  /** The descriptor of /dev/fuse. */
  readonly device: number;
  readonly #root: number;

  /** @throws LibcError, and the system's errors */
  constructor() {
    using loop = attachEmptyLoopDevice("kiseki-sync");
    this.device = openSync("/dev/fuse", constants.O_RDWR | constants.O_NONBLOCK);
    try {
      const options = { source: loop.path, fd: String(this.device), rootmode: "40000", user_id: "0", group_id: "0" };
      this.#root = mountDetached("fuseblk", options);
    } catch (error) {
      closeSync(this.device);
      throw error;
    }
    // The kernel has queued INIT, and sends nothing else before its reply.
    this.reply(this.#nextRequest().unique, 0, initReply());
  }

  /** The ids of the SYNCFS requests that have arrived since the last call. null: the kernel has aborted the connection. */
  takeSyncs(): bigint[] | null {
    const syncs: bigint[] = [];
    for (;;) {
      const { result, opcode, unique } = this.#nextRequest();
      if (result < 0) return result === -EAGAIN ? syncs : null;
      if (opcode === FUSE_SYNCFS) syncs.push(unique);
      else this.reply(unique, osConstants.errno.ENOSYS);
    }
  }

  /** `result` is that of read(2). */
  #nextRequest(): { result: number; opcode: number; unique: bigint } {
    using request = new MappedMemory(REQUEST_BYTES);
    const result = read(this.device, request.address, request.length);
    const { view } = request;
    return { result, opcode: view.getUint32(fuse_in_header.opcode, true), unique: view.getBigUint64(fuse_in_header.unique, true) };
  }

  reply(unique: bigint, errno = 0, body: Uint8Array = new Uint8Array()): void {
    const reply = Buffer.concat([Buffer.alloc(fuse_out_header.SIZE), body]);
    reply.writeUInt32LE(reply.length, fuse_out_header.len);
    reply.writeInt32LE(-errno, fuse_out_header.error);
    reply.writeBigUInt64LE(unique, fuse_out_header.unique);
    write(this.device, reply);
  }

  /** Releases the callers that wait. */
  [Symbol.dispose](): void {
    // The device comes first, because the unmount would wait for a reply to DESTROY. That takes milliseconds, so another thread does it.
    closeSync(this.device);
    close(this.#root, () => undefined);
  }
}

function initReply(): Buffer {
  const body = Buffer.alloc(fuse_init_out.SIZE);
  body.writeUInt32LE(PROTOCOL.major, fuse_init_out.major);
  body.writeUInt32LE(PROTOCOL.minor, fuse_init_out.minor);
  body.writeUInt32LE(FUSE_INIT_EXT, fuse_init_out.flags);
  body.writeUInt32LE(FUSE_REQUEST_TIMEOUT_FLAGS2, fuse_init_out.flags2);
  body.writeUInt16LE(REQUEST_TIMEOUT_SEC, fuse_init_out_timeout.request_timeout);
  return body;
}
