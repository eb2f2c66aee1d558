/**
 * AES key wrap (RFC 3394) that leaves no key in freed memory. The engine stores short typed arrays in its own heap, and moves them when
 * their `buffer` is accessed. The first copy then cannot be wiped, so every array here has an explicit ArrayBuffer.
 */
import { unsafe } from "@noble/ciphers/aes.js";

/** The initial value, which unwrapping checks. */
const CHECK = 0xa6;
const HALF_BYTES = 8;
const ROUNDS = 6;

/** A copy that is never moved. The caller must zero it. */
export function secretCopy(bytes: Uint8Array): Uint8Array<ArrayBuffer> {
  const copy = new Uint8Array(new ArrayBuffer(bytes.length));
  copy.set(bytes);
  return copy;
}

/** A copy in shared memory, so that sending it to a Worker leaves no further copy that cannot be wiped. */
export function sharedCopy(bytes: Uint8Array): Uint8Array {
  const copy = new Uint8Array(new SharedArrayBuffer(bytes.length));
  copy.set(bytes);
  return copy;
}

/** @param plain of 16 to 336 bytes, a multiple of 8 */
export function wrapKey(wrapping: Uint8Array, plain: Uint8Array): Uint8Array {
  const schedule = unsafe.expandKeyLE(wrapping);
  const wrapped = new Uint8Array(new ArrayBuffer(HALF_BYTES + plain.length));
  wrapped.set(plain, HALF_BYTES);
  const block = new Uint8Array(new ArrayBuffer(2 * HALF_BYTES)).fill(CHECK, 0, HALF_BYTES);
  let step = 0;
  for (let round = 0; round < ROUNDS; round++) {
    for (let at = HALF_BYTES; at < wrapped.length; at += HALF_BYTES) {
      block.set(wrapped.subarray(at, at + HALF_BYTES), HALF_BYTES);
      unsafe.encryptBlock(schedule, block);
      wrapped.set(block.subarray(HALF_BYTES), at);
      // The step is a 64-bit number, of which only the last byte is ever used here.
      block[HALF_BYTES - 1] = (block[HALF_BYTES - 1] as number) ^ ++step;
    }
  }
  wrapped.set(block.subarray(0, HALF_BYTES));
  schedule.fill(0);
  return wrapped;
}
