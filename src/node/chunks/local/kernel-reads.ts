/**
 * Hands small O_DIRECT reads straight to the kernel. The runtime's thread pool takes three context switches for each read, and more CPU
 * time than the read itself. Main thread only.
 */
import { AioContext } from "#ffi/libc/aio.ts";
import { LibcError } from "#ffi/libc/errors.ts";

/** This limit is above the node's disk slots (src/node/disk/disk-slots.ts), which limit its concurrent reads. */
const READS_MAX = 64;

interface Read {
  /** Kept from garbage collection while the device writes to it. */
  readonly target: Uint8Array;
  readonly resolve: (bytes: number | null) => void;
}

class KernelReads {
  readonly #context = new AioContext(READS_MAX);
  readonly #completions = Bun.file(this.#context.eventFd).stream();
  readonly #reads = new Map<number, Read>();
  #lastTag = 0;

  read(fd: number, target: Uint8Array, position: number): Promise<number | null> | null {
    this.#lastTag = (this.#lastTag + 1) >>> 0;
    if (this.#reads.size === READS_MAX || this.#context.submitRead(this.#lastTag, fd, target, position) < 0) return null;
    const { promise, resolve } = Promise.withResolvers<number | null>();
    this.#reads.set(this.#lastTag, { target, resolve });
    if (this.#reads.size === 1) void this.#collect();
    return promise;
  }

  async #collect(): Promise<void> {
    const reader = this.#completions.getReader();
    while (this.#reads.size > 0) {
      await reader.read();
      this.#context.collect(this.#onCompletion);
    }
    // A stream with a reader keeps the process alive.
    reader.releaseLock();
  }

  readonly #onCompletion = (tag: number, result: number): void => {
    this.#reads.get(tag)?.resolve(result < 0 ? null : result);
    this.#reads.delete(tag);
  };
}

/** The process's AIO reads: undefined until they are needed, or null if the system has no AIO for this process. */
let reads: KernelReads | null | undefined;

function open(): KernelReads | null {
  try {
    return new KernelReads();
  } catch (error) {
    if (error instanceof LibcError) return null;
    throw error;
  }
}

/**
 * Reads from an O_DIRECT descriptor, like pread(2).
 * @returns the bytes read. null: the caller must use the thread pool, because starting the read would block, or the filesystem cannot
 *   tell. Also after an error, which that read then reports.
 */
export function readInKernel(fd: number, target: Uint8Array, position: number): Promise<number | null> | null {
  if (reads === undefined) reads = open();
  return reads?.read(fd, target, position) ?? null;
}
