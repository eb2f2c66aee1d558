/** Asynchronous reads of O_DIRECT files: io_submit(2). Unlike io_uring, container runtimes and hardened kernels allow it by default. */
import { dlopen, FFIType, ptr } from "bun:ffi";
import { EINTR, O_CLOEXEC, O_NONBLOCK, RWF_NOWAIT } from "./constants.ts";
import { LibcError } from "./errors.ts";
import { io_event, iocb } from "./layout.ts";
import { close, errno } from "./libc.ts";
import { MappedMemory } from "./memory.ts";

/** asm/unistd.h. glibc has no wrappers. */
const SYSCALLS = process.arch === "x64" ? { setup: 206, getevents: 208, submit: 209 } : { setup: 0, getevents: 4, submit: 2 };
/** linux/aio_abi.h. The command is left at 0, IOCB_CMD_PREAD. */
const IOCB_FLAG_RESFD = 1;

/** One mapping holds the context's id, the address of the request, the request, and the completions. */
const AT_LIST = 8;
const AT_REQUEST = 16;
const AT_EVENTS = AT_REQUEST + iocb.SIZE;

const { symbols } = dlopen("libc.so.6", {
  syscall: { args: ["i64", "i64", "i64", "i64", "i64", "i64"], returns: FFIType.i64_fast },
  eventfd: { args: ["u32", "int"], returns: "int" },
});

/** A kernel AIO context, which lasts as long as the process. */
export class AioContext {
  /** An eventfd(2) that becomes readable when a read has completed. */
  readonly eventFd: number;
  readonly #readsMax: number;
  readonly #memory: MappedMemory;
  readonly #id: number;

  /** @throws LibcError ENOSYS or EPERM where AIO is disabled, EAGAIN beyond fs.aio-max-nr */
  constructor(readsMax: number) {
    this.#readsMax = readsMax;
    this.eventFd = symbols.eventfd(0, O_CLOEXEC | O_NONBLOCK);
    if (this.eventFd < 0) throw new LibcError("eventfd", errno());
    this.#memory = new MappedMemory(AT_EVENTS + readsMax * io_event.SIZE);
    const { address, view } = this.#memory;
    if (symbols.syscall(SYSCALLS.setup, readsMax, address, 0, 0, 0) < 0) {
      const error = new LibcError("io_setup", errno());
      this.#memory.close();
      close(this.eventFd);
      throw error;
    }
    this.#id = Number(view.getBigUint64(0, true));
    view.setBigUint64(AT_LIST, BigInt(address + AT_REQUEST), true);
    view.setUint32(AT_REQUEST + iocb.aio_rw_flags, RWF_NOWAIT, true);
    view.setUint32(AT_REQUEST + iocb.aio_flags, IOCB_FLAG_RESFD, true);
    view.setUint32(AT_REQUEST + iocb.aio_resfd, this.eventFd, true);
  }

  /**
   * Starts a read. One that would first wait for a lock or for metadata fails with EAGAIN, here or in its completion.
   * @param tag 32 bits that name it in collect()
   * @param target must stay alive until then
   * @returns 0 or -errno
   */
  submitRead(tag: number, fd: number, target: Uint8Array, position: number): number {
    const { address, view } = this.#memory;
    view.setUint32(AT_REQUEST + iocb.aio_data, tag, true);
    view.setUint32(AT_REQUEST + iocb.aio_fildes, fd, true);
    view.setBigUint64(AT_REQUEST + iocb.aio_buf, BigInt(ptr(target)), true);
    view.setUint32(AT_REQUEST + iocb.aio_nbytes, target.length, true);
    view.setBigUint64(AT_REQUEST + iocb.aio_offset, BigInt(position), true);
    return symbols.syscall(SYSCALLS.submit, this.#id, 1, address + AT_LIST, 0, 0) < 0 ? -errno() : 0;
  }

  /** Reports the reads that have completed, each with its bytes or -errno. It does not wait. */
  collect(onCompletion: (tag: number, result: number) => void): void {
    const { address, view } = this.#memory;
    const count = Number(symbols.syscall(SYSCALLS.getevents, this.#id, 0, this.#readsMax, address + AT_EVENTS, 0));
    // EINTR stands for "none" when a signal is pending.
    if (count < 0 && errno() !== EINTR) throw new LibcError("io_getevents", errno());
    for (let at = AT_EVENTS; at < AT_EVENTS + count * io_event.SIZE; at += io_event.SIZE) {
      onCompletion(view.getUint32(at + io_event.data, true), view.getInt32(at + io_event.res, true));
    }
  }
}
