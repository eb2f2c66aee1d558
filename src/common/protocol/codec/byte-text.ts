const textOfBytes = Buffer.prototype.toString;

/**
 * Bytes as a latin1 string, for use as a map key. Buffer's method reads any byte array in place. Buffer.from(array.buffer) would first move
 * a small array out of the JavaScript heap: 0.9 us for a record key instead of 0.16.
 */
export function byteText(bytes: Uint8Array, start = 0, end = bytes.length): string {
  return textOfBytes.call(bytes, "latin1", start, end);
}
