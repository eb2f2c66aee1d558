/**
 * The frame around the entries of one append to a journal file. It is little-endian:
 *
 *     0        "kf", and the journal's key:6
 *     8   u32  length of the entries
 *     12  u32  xxHash32 of the entries, seeded with the key's low 32 bits
 *     16       entries (journal-entry.ts)
 *
 * A file is overwritten in place, so the values of clients lie exposed between its frames. No client learns the key, so none can make a
 * value look like a frame.
 */

export const FRAME_HEADER_BYTES = 16;
export const KEY_BYTES = 6;
const MAGIC = "kf";
const LENGTH_AT = 8;
const HASH_AT = 12;

function writeStart(frame: Buffer, key: number): void {
  frame.writeUIntLE(key, frame.write(MAGIC, "latin1"), KEY_BYTES);
}

function hashOf(entries: Buffer, key: number): number {
  return Bun.hash.xxHash32(entries, key >>> 0);
}

/** `frame` holds space for the header, and the entries. */
export function writeFrameHeader(frame: Buffer, key: number): void {
  const entries = frame.subarray(FRAME_HEADER_BYTES);
  writeStart(frame, key);
  frame.writeUInt32LE(entries.length, LENGTH_AT);
  frame.writeUInt32LE(hashOf(entries, key), HASH_AT);
}

/** The key of the file's first frame, or null. A file never starts with a client's bytes. */
export function firstKey(file: Buffer): number | null {
  const isFramed = file.length >= FRAME_HEADER_BYTES && file.toString("latin1", 0, MAGIC.length) === MAGIC;
  return isFramed ? file.readUIntLE(MAGIC.length, KEY_BYTES) : null;
}

/** Yields the content of every intact frame, at any offset. */
export function* findFrames(file: Buffer, key: number): Generator<Buffer> {
  const start = Buffer.alloc(LENGTH_AT);
  writeStart(start, key);
  for (let at = file.indexOf(start); at >= 0 && at + FRAME_HEADER_BYTES <= file.length;) {
    const end = at + FRAME_HEADER_BYTES + file.readUInt32LE(at + LENGTH_AT);
    const entries = file.subarray(at + FRAME_HEADER_BYTES, end);
    const isIntact = end <= file.length && hashOf(entries, key) === file.readUInt32LE(at + HASH_AT);
    if (isIntact) yield entries;
    at = file.indexOf(start, isIntact ? end : at + 1);
  }
}
