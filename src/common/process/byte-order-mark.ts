/** Input that starts with a byte order mark, as editors on Windows save it. */

const BOM_BYTES = Buffer.from("\uFEFF");

/** The text of well-formed UTF-16 that starts with a byte order mark; null for anything else. */
export function decodeUtf16(bytes: Uint8Array): string | null {
  const isBigEndian = bytes[0] === 0xfe && bytes[1] === 0xff;
  if (!(isBigEndian || (bytes[0] === 0xff && bytes[1] === 0xfe)) || bytes.length % 2 !== 0) return null;
  const units = Buffer.from(bytes.subarray(2));
  const text = (isBigEndian ? units.swap16() : units).toString("utf16le");
  units.fill(0);
  return text.isWellFormed() ? text : null;
}

/** The first line, without a byte order mark or line end. Bytes that are not UTF-8 stay as they are. */
export function firstLine(content: Uint8Array | string): Buffer {
  const given = Buffer.from(content);
  const wide = decodeUtf16(given);
  let line = wide ? Buffer.from(wide) : given;
  while (line.subarray(0, BOM_BYTES.length).equals(BOM_BYTES)) line = line.subarray(BOM_BYTES.length);
  if (line.includes("\n")) line = line.subarray(0, line.indexOf("\n"));
  return line.at(-1) === 0x0d ? line.subarray(0, -1) : line;
}
