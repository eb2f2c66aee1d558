/** Escapes untrusted names of files, mountpoints and datasets, so that they cannot inject terminal control sequences. */

/** C0 and C1 controls, DEL, bidirectional controls (Unicode UAX #9), and bytes that are not UTF-8 (path-text.ts). */
// biome-ignore lint/suspicious/noControlCharactersInRegex: they are what is looked for
const UNPRINTABLE = /[\u0000-\u001f\u007f-\u009f\u061c\u200e\u200f\u2028-\u202e\u2066-\u2069\udc80-\udcff]/gu;

/** The text with each such character as an escape: \x1b, \u202e. */
export function printable(text: string): string {
  return text.replace(UNPRINTABLE, (char) => {
    const code = char.isWellFormed() ? char.charCodeAt(0) : char.charCodeAt(0) & 0xff;
    return code < 0x100 ? `\\x${code.toString(16).padStart(2, "0")}` : `\\u${code.toString(16).padStart(4, "0")}`;
  });
}

/** Escapes a path for a list, where no two may look alike. It doubles a backslash, and tells the character \u0085 from the byte \x85. */
export function printablePath(text: string): string {
  return printable(text.replaceAll("\\", "\\\\").replace(/[\u0080-\u009f]/g, (char) => `\\u00${char.charCodeAt(0).toString(16)}`));
}
