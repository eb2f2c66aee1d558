/** Overwrites a file in place. Flash and copy-on-write storage may still retain the old blocks. */
import { closeSync, fdatasyncSync, fstatSync, openSync, writeSync } from "node:fs";
import { MIB } from "#common/protocol/limits.ts";

/** Zeroes the whole file, durably. @throws system errors */
export function overwriteFile(path: string): void {
  const zeros = new Uint8Array(MIB);
  const fd = openSync(path, "r+");
  try {
    const { size } = fstatSync(fd);
    for (let at = 0; at < size;) at += writeSync(fd, zeros, 0, Math.min(zeros.length, size - at), at);
    fdatasyncSync(fd);
  } finally {
    closeSync(fd);
  }
}
