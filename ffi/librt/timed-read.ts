/**
 * A blocking read with a deadline, for a thread that must outlive a hung disk. A read that misses the page cache runs in a thread of
 * glibc (aio(7)), and the caller waits only until the deadline. Main thread only.
 */
import { dlopen, FFIType, type Pointer, ptr } from "bun:ffi";
import { EINPROGRESS, ETIMEDOUT } from "../libc/constants.ts";
import { aiocb } from "../libc/layout.ts";
import { errno } from "../libc/libc.ts";
import { readCachedTo } from "../libc/preadv2.ts";

/** bits/sigevent-consts.h */
const SIGEV_NONE = 1;
/** The longest read. */
const BUFFER_BYTES = 65_536;
/** The wait is counted in steps of this length, so that a process that was suspended does not blame its disk. */
const STEP_MS = 100;

class Reader {
  // glibc 2.34 has moved the functions to libc, where dlsym(3) finds them from here.
  readonly #aio = dlopen("librt.so.1", {
    aio_read: { args: ["ptr"], returns: "int" },
    aio_suspend: { args: ["ptr", "int", "ptr"], returns: "int" },
    aio_error: { args: ["ptr"], returns: "int" },
    aio_return: { args: ["ptr"], returns: FFIType.i64_fast },
    memcpy: { args: ["ptr", "ptr", "u64"], returns: "void" },
  }).symbols;
  /** An overdue read still writes into these, so they live as long as the process, and are never the caller's. */
  readonly #request = Buffer.from(new ArrayBuffer(aiocb.SIZE));
  readonly #buffer = new Uint8Array(new ArrayBuffer(BUFFER_BYTES));
  readonly #list = BigUint64Array.of(BigInt(ptr(this.#request)));
  /** struct timespec */
  readonly #step = BigInt64Array.of(0n, BigInt(STEP_MS * 1_000_000));

  get isBusy(): boolean {
    return this.#aio.aio_error(this.#request) === EINPROGRESS;
  }

  read(fd: number, target: Pointer, length: number, position: number, timeoutMs: number): number {
    if (this.isBusy) return -ETIMEDOUT;
    const request = this.#request;
    request.writeInt32LE(fd, aiocb.aio_fildes);
    request.writeBigUInt64LE(BigInt(ptr(this.#buffer)), aiocb.aio_buf);
    request.writeBigUInt64LE(BigInt(Math.min(length, BUFFER_BYTES)), aiocb.aio_nbytes);
    request.writeBigInt64LE(BigInt(position), aiocb.aio_offset);
    request.writeInt32LE(SIGEV_NONE, aiocb["aio_sigevent.sigev_notify"]);
    if (this.#aio.aio_read(request) < 0) return -errno();
    for (let waitedMs = 0; this.isBusy;) {
      if (waitedMs >= timeoutMs) return -ETIMEDOUT;
      const startedMs = performance.now();
      this.#aio.aio_suspend(this.#list, 1, this.#step);
      waitedMs += Math.min(STEP_MS, performance.now() - startedMs);
    }
    const error = this.#aio.aio_error(request);
    if (error !== 0) return -error;
    const count = Number(this.#aio.aio_return(request));
    this.#aio.memcpy(target, this.#buffer, count);
    return count;
  }
}

let reader: Reader | null = null;

/**
 * Reads up to 64 KiB. While an earlier read is overdue, any that misses the page cache fails at once.
 * @returns the bytes read, or -errno; -ETIMEDOUT after the deadline
 */
export function readWithin(fd: number, target: Pointer, length: number, position: number, timeoutMs: number): number {
  if (readCachedTo(fd, target, length, position) === length) return length;
  reader ??= new Reader();
  return reader.read(fd, target, length, position, timeoutMs);
}

/** Whether a read has missed its deadline, and has still not returned. */
export function isReadOverdue(): boolean {
  return reader?.isBusy === true;
}
