/** Overwrites a file in place. Flash and copy-on-write storage may still retain the old blocks. */
import { fdatasyncSync, fstatSync, openSync, writeSync } from "node:fs";
import { closing } from "#common/closing.ts";
import { MIB } from "#common/protocol/limits.ts";

/** Zeroes the whole file, durably. @throws system errors */
export function overwriteFile(path: string): void {
  const zeros = new Uint8Array(MIB);
  using file = closing(openSync(path, "r+"));
  const { size } = fstatSync(file.fd);
  for (let at = 0; at < size;) at += writeSync(file.fd, zeros, 0, Math.min(zeros.length, size - at), at);
  fdatasyncSync(file.fd);
}
