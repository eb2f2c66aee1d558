/** Smaller buffers are not worth the call. */
const FREED_MIN_BYTES = 2 * 1024;
/** Smaller buffers may share their ArrayBuffer with others (Buffer.poolSize is 8 KiB). */
const UNSHARED_MIN_BYTES = 16 * 1024;

/**
 * Frees the whole ArrayBuffer of `bytes` at once. Use it for buffers that the runtime allocates each time, such as received bytes and
 * cipher output. They do not count towards the garbage collector's heap, so they would pile up, and each new one would cost page faults.
 * Freed memory is reused while it is still in the CPU's cache: decrypting 64 KiB blocks runs at 5.5 GB/s instead of 2.5.
 */
export function freeMemory(bytes: Uint8Array): void {
  const { length } = bytes;
  // Before `buffer` is touched, which moves a small array out of the JavaScript heap.
  if (length < FREED_MIN_BYTES) return;
  const { buffer } = bytes;
  if (!(buffer instanceof ArrayBuffer) || (length < UNSHARED_MIN_BYTES && length < buffer.byteLength)) return;
  // Moves the memory to a new ArrayBuffer of no length: nothing of it is kept.
  buffer.transfer(0);
}
