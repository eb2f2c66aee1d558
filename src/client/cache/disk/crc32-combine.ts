/**
 * The CRC32 of two byte strings one after the other, from the CRC32 of each: a chunk file's trailer from its blocks' checksums, without
 * reading the file. CRC-32 of zlib and IEEE 802.3, bits reflected: a checksum is a polynomial over GF(2) whose highest power is bit 0.
 */

const POLYNOMIAL = 0xedb88320;
/** The polynomial 1. */
const ONE = 0x80000000;
/** The polynomial x^8: what one more byte multiplies by. */
const ONE_BYTE = 0x00800000;
/** Lengths are split into digits of this base, so that a part of a block takes two multiplications. */
const RADIX = 256;

/** a * b modulo the CRC's polynomial. */
function multiply(a: number, b: number): number {
  let product = 0;
  let shifted = b;
  for (let bit = ONE; bit !== 0; bit >>>= 1) {
    if ((a & bit) !== 0) product ^= shifted;
    shifted = (shifted & 1) === 0 ? shifted >>> 1 : (shifted >>> 1) ^ POLYNOMIAL;
  }
  return product >>> 0;
}

/** [n][digit]: the shift of digit * RADIX^n bytes. Rows are added on demand. */
const shifts: Uint32Array[] = [];

function shiftsOfDigit(place: number): Uint32Array {
  while (shifts.length <= place) {
    const lower = shifts.at(-1);
    const unit = lower === undefined ? ONE_BYTE : multiply(lower[RADIX - 1] as number, lower[1] as number);
    const row = new Uint32Array(RADIX).fill(ONE);
    for (let digit = 1; digit < RADIX; digit++) row[digit] = multiply(row[digit - 1] as number, unit);
    shifts.push(row);
  }
  return shifts[place] as Uint32Array;
}

/** x^(8 * bytes): what `bytes` more bytes multiply a checksum by. */
export function shiftOf(bytes: number): number {
  let power = ONE;
  for (let left = bytes, place = 0; left > 0; left = Math.floor(left / RADIX), place++) {
    power = multiply(power, shiftsOfDigit(place)[left % RADIX] as number);
  }
  return power;
}

/** The CRC32 of A followed by B, from theirs. @param shiftOfB shiftOf(length of B in bytes) */
export function combineCrc32(crcA: number, crcB: number, shiftOfB: number): number {
  return (multiply(crcA, shiftOfB) ^ crcB) >>> 0;
}
