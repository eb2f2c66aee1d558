/** Reads only from the page cache. Needs glibc 2.26 and Linux 4.14. */
import { dlopen, FFIType, type Pointer, ptr } from "bun:ffi";
import { EAGAIN, RWF_NOWAIT } from "./constants.ts";
import { errno } from "./libc.ts";

/** struct iovec: address and length. Held here as long as the process lives. */
const iovec = new BigUint64Array(2);

function load() {
  try {
    return dlopen("libc.so.6", {
      preadv2: { args: ["int", "ptr", "int", "i64", "int"], returns: FFIType.i64_fast },
    }).symbols.preadv2;
  } catch {
    return null;
  }
}

let preadv2: ReturnType<typeof load> | undefined;

/**
 * Fills `target` from `position` of the file, as far as the data is cached (preadv2(2), RWF_NOWAIT). Main thread only.
 * @returns bytes read: 0 if the read would block, or at the end of the file. null if the system cannot tell what is cached, as on NFS,
 *   overlayfs and FUSE
 */
export function readCached(fd: number, target: Uint8Array, position: number): number | null {
  return target.length === 0 ? 0 : readCachedTo(fd, ptr(target), target.length, position);
}

/** Like readCached, for memory that no array has. */
export function readCachedTo(fd: number, target: Pointer, length: number, position: number): number | null {
  if (preadv2 === undefined) preadv2 = load();
  if (preadv2 === null) return null;
  iovec[0] = BigInt(target);
  iovec[1] = BigInt(length);
  const count = Number(preadv2(fd, ptr(iovec), 1, position, RWF_NOWAIT));
  if (count >= 0) return count;
  return errno() === EAGAIN ? 0 : null;
}
