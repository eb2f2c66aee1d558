/**
 * Notices the corruption of a file that operators may edit. FILE.sum has the file's size, modification time and checksum. An edit changes
 * the time, and a disk that corrupts the content does not. So a file that has the recorded size and time, but other content, is corrupt.
 *
 * Any other file counts as edited, and is recorded again. That includes a copy or a restore with new times, and the change of a release
 * that knows no sums. The inode number and the change time are not recorded, so that `cp -a`, `chown` and a new disk keep the protection.
 */
import { existsSync, readFileSync, rmSync, statSync } from "node:fs";
import { discard } from "#common/discard.ts";
import { replaceFileSync } from "#common/process/replace-file.ts";

export class CorruptFileError extends Error {}

const sumPath = (path: string): string => `${path}.sum`;

/** The file's content. @throws CorruptFileError, one line without the path; the system's error */
export function readChecked(path: string): Buffer {
  // In this order, a concurrent replacement can only leave the record of a past time, which matches nothing.
  const { size, mtimeNs } = statSync(path, { bigint: true });
  const bytes = readFileSync(path);
  const version = `size=${size} mtime=${mtimeNs} `;
  const sum = `${version}crc32=${Bun.hash.crc32(bytes)}\n`;
  let recorded = "";
  try {
    if (existsSync(sumPath(path))) recorded = readFileSync(sumPath(path), "utf8");
  } catch (error) {
    // An unreadable record is replaced like an outdated one.
    discard(error);
  }
  if (recorded === sum) return bytes;
  if (recorded.startsWith(version))
    throw new CorruptFileError(
      "corrupt: it fails its checksum, but was not edited; check the disk and each value, then save the file again",
    );
  try {
    replaceFileSync(sumPath(path), sum, { mode: "owned", isTransient: true });
  } catch (error) {
    // A full or read-only disk must not make the file unreadable. A later read records it.
    discard(error);
  }
  return bytes;
}

/** Replaces the file durably, and records it. @throws the system's error */
export function replaceChecked(path: string, text: string): void {
  // Within one tick of the clock, the new file has the old one's time.
  rmSync(sumPath(path), { force: true });
  replaceFileSync(path, text, { mode: "owned" });
  readChecked(path);
}
