/**
 * File names are bytes. As text, each byte that is not part of valid UTF-8 becomes the lone surrogate U+DC00 + byte, as in Python's
 * surrogateescape (PEP 383). Valid UTF-8 never decodes to one, so the mapping is reversible, and JSON carries it as \udcXX.
 */
import { isUtf8 } from "node:buffer";
import { posix } from "node:path";

const ESCAPE_BASE = 0xdc00;
/** With the u flag, half of a surrogate pair does not match. */
const ESCAPED_BYTE = /([\udc80-\udcff])/u;
const SEQUENCE_LENGTHS = [1, 2, 3, 4];

export function pathText(bytes: Buffer): string {
  if (isUtf8(bytes)) return bytes.toString();
  let text = "";
  for (let at = 0; at < bytes.length;) {
    const length = SEQUENCE_LENGTHS.find((length) => isUtf8(bytes.subarray(at, at + length)));
    text += length === undefined ? String.fromCharCode(ESCAPE_BASE + bytes.readUInt8(at)) : bytes.toString("utf8", at, at + length);
    at += length ?? 1;
  }
  return text;
}

/** A path's bytes, for system calls. Given a string, node:fs would replace the escapes by U+FFFD. */
export function pathBytes(text: string): Buffer {
  if (text.isWellFormed()) return Buffer.from(text);
  const parts = text.split(ESCAPED_BYTE);
  return Buffer.concat(parts.map((part, i) => (i % 2 === 0 ? Buffer.from(part) : Buffer.of(part.charCodeAt(0) - ESCAPE_BASE))));
}

/** Bun's node:path replaces the escapes by U+FFFD too, so it is given one character for each byte. */
function onBytes(operation: (...paths: string[]) => string): (...paths: string[]) => string {
  return (...paths) => pathText(Buffer.from(operation(...paths.map((path) => pathBytes(path).toString("latin1"))), "latin1"));
}

export const basename = onBytes(posix.basename);
export const dirname = onBytes(posix.dirname);
export const join = onBytes(posix.join);
/** An absolute path without ".", ".." and a final slash. */
export const normalize = onBytes((path) => posix.resolve("/", path));
