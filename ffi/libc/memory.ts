import { type Pointer, ptr, toArrayBuffer } from "bun:ffi";
import { addresses, adviseHugePages, adviseUnneeded, asPointer, mapAnonymous, pageBytes, unmap } from "./libc.ts";

/** A huge page of x86_64, and of aarch64 with pages of 4 KiB. */
export const HUGE_PAGE_BYTES = 2 * 1024 * 1024;
/** A multiple of every page size. */
const PAGE_MAX_BYTES = 64 * 1024;

/**
 * Asks the kernel to back a large buffer with huge pages on first touch (MADV_HUGEPAGE), if it can. `memory` must not move: use a
 * SharedArrayBuffer, or an ArrayBuffer far too large to be stored inline.
 */
export function preferHugePages(memory: SharedArrayBuffer | ArrayBuffer): void {
  const address = Number(ptr(new Uint8Array(memory)));
  const first = Math.ceil(address / HUGE_PAGE_BYTES) * HUGE_PAGE_BYTES;
  const end = Math.floor((address + memory.byteLength) / HUGE_PAGE_BYTES) * HUGE_PAGE_BYTES;
  if (first < end) adviseHugePages(asPointer(first), end - first);
}

/** Zeroes part of a large buffer of the runtime's, and returns its whole pages to the system until they are written again. */
export function dropPages(bytes: Uint8Array): void {
  const address = Number(ptr(bytes));
  const page = pageBytes();
  const first = Math.ceil(address / page) * page - address;
  const end = Math.floor((address + bytes.length) / page) * page - address;
  if (first < end && adviseUnneeded(asPointer(address + first), end - first)) bytes.fill(0, 0, first).fill(0, end);
  else bytes.fill(0);
}

/** bun:ffi's types lack this documented form. The garbage collector calls `free(address, context)`. */
const toOwnedBuffer = toArrayBuffer as (address: Pointer, offset: number, length: number, context: number, free: number) => ArrayBuffer;

/**
 * A zeroed buffer that starts at a huge page, and is backed by huge pages as far as it fills them. A direct read or write of 4 MiB is then
 * a few segments for the disk instead of a thousand, which halves the time of a virtual disk. Throws LibcError when there is no memory.
 */
export function contiguousBuffer(length: number): ArrayBuffer {
  const mappedBytes = Math.ceil(length / PAGE_MAX_BYTES) * PAGE_MAX_BYTES;
  return toOwnedBuffer(mapAtHugePage(mappedBytes), 0, length, mappedBytes, addresses.munmap);
}

function mapAtHugePage(mappedBytes: number): Pointer {
  const mapped = mapAnonymous(mappedBytes + HUGE_PAGE_BYTES);
  const start = asPointer(Math.ceil(mapped / HUGE_PAGE_BYTES) * HUGE_PAGE_BYTES);
  if (start > mapped) unmap(mapped, start - mapped);
  unmap(asPointer(start + mappedBytes), mapped + HUGE_PAGE_BYTES - start);
  adviseHugePages(start, mappedBytes);
  return start;
}

/**
 * Memory whose address C code may keep. It is mapped, so unlike a typed array's buffer it is never moved or garbage collected. Do not touch
 * the views after close().
 */
export class MappedMemory implements Disposable {
  readonly address: Pointer;
  readonly length: number;
  readonly bytes: Buffer;
  readonly view: DataView;
  #closed = false;

  /** `length` in bytes, rounded up to whole pages by the kernel. Throws LibcError when there is no memory. */
  constructor(length: number) {
    if (!Number.isSafeInteger(length) || length <= 0) throw new RangeError(`mapped memory of ${length} bytes: expected at least 1`);
    this.address = mapAnonymous(length);
    this.length = length;
    const memory = toArrayBuffer(this.address, 0, length);
    this.bytes = Buffer.from(memory);
    this.view = new DataView(memory);
  }

  /** The address of the byte at `offset`. */
  at(offset: number): Pointer {
    return asPointer(this.address + offset);
  }

  close(): void {
    if (this.#closed) return;
    this.#closed = true;
    unmap(this.address, this.length);
  }

  [Symbol.dispose](): void {
    this.close();
  }
}
