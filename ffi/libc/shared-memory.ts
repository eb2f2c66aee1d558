/**
 * Shared memory in an anonymous file (memfd_create(2)), which lives as long as any process has its descriptor. Other processes get that
 * only by inheritance or through fd-passing.ts. Its size is sealed, so no process can truncate it under another's mapping.
 */
import { dlopen, FFIType, type Pointer, toArrayBuffer } from "bun:ffi";
import { LibcError } from "./errors.ts";
import { asPointer, close, errno, unmap } from "./libc.ts";

/** linux/memfd.h, linux/fcntl.h, asm-generic/mman.h */
const MFD_CLOEXEC = 0x1;
const MFD_ALLOW_SEALING = 0x2;
const F_ADD_SEALS = 1033;
const F_SEAL_SEAL = 0x1;
const F_SEAL_SHRINK = 0x2;
const F_SEAL_GROW = 0x4;
const PROT_READ_WRITE = 0x3;
const MAP_SHARED = 0x1;

function load() {
  return dlopen("libc.so.6", {
    memfd_create: { args: ["ptr", "u32"], returns: "int" },
    ftruncate: { args: ["int", "i64"], returns: "int" },
    fcntl: { args: ["int", "int", "int"], returns: "int" },
    mmap: { args: ["ptr", "u64", "int", "int", "int", "i64"], returns: FFIType.i64_fast },
  }).symbols;
}

let libc: ReturnType<typeof load> | undefined;

/** Main thread only: the library is opened with the first call. */
export class SharedMemory implements Disposable {
  /** The memory's descriptor, which is close-on-exec and may be passed to other processes. close() closes it. */
  readonly fd: number;
  readonly bytes: Buffer;
  readonly view: DataView;
  readonly #address: Pointer;
  #closed = false;

  private constructor(fd: number, length: number) {
    libc ??= load();
    const address = Number(libc.mmap(null, length, PROT_READ_WRITE, MAP_SHARED, fd, 0));
    if (address <= 0) throw new LibcError("mmap", errno());
    this.fd = fd;
    this.#address = asPointer(address);
    const memory = toArrayBuffer(this.#address, 0, length);
    this.bytes = Buffer.from(memory);
    this.view = new DataView(memory);
  }

  /** Creates `length` zeroed bytes, which become resident on first touch. `name` appears in /proc. @throws LibcError */
  static create(name: string, length: number): SharedMemory {
    if (!Number.isSafeInteger(length) || length <= 0) throw new RangeError(`shared memory of ${length} bytes: expected at least 1`);
    libc ??= load();
    const fd = libc.memfd_create(Buffer.from(`${name}\0`), MFD_CLOEXEC | MFD_ALLOW_SEALING);
    if (fd < 0) throw new LibcError("memfd_create", errno());
    try {
      if (libc.ftruncate(fd, length) < 0) throw new LibcError("ftruncate", errno());
      if (libc.fcntl(fd, F_ADD_SEALS, F_SEAL_SEAL | F_SEAL_SHRINK | F_SEAL_GROW) < 0) throw new LibcError("fcntl(F_ADD_SEALS)", errno());
      return new SharedMemory(fd, length);
    } catch (error) {
      close(fd);
      throw error;
    }
  }

  /** Maps another process's memory with its original `length`, and takes ownership of `fd`. @throws LibcError */
  static map(fd: number, length: number): SharedMemory {
    return new SharedMemory(fd, length);
  }

  /** Unmaps and closes. Do not touch the views afterwards. Other holders keep the content, so wipe secrets first. */
  close(): void {
    if (this.#closed) return;
    this.#closed = true;
    unmap(this.#address, this.bytes.length);
    close(this.fd);
  }

  [Symbol.dispose](): void {
    this.close();
  }
}
