/** A file that is reloaded when an operator changes it. An invalid version never replaces the last good one. */

import { lstatSync, statSync } from "node:fs";
import { messageOf } from "#common/message-of.ts";
import { readChecked } from "./checked-file.ts";

/** This size limit is far more than any policy or list of limits. */
export const RELOADED_FILE_MAX_BYTES = 16 * 1024 * 1024;

export interface FileFormat<T> {
  /** The value for a missing file. */
  readonly absent: T;
  /** The file's size limit. The default is RELOADED_FILE_MAX_BYTES. */
  readonly maxBytes?: number;
  /** Reads the file's content. The default notices corruption: see checked-file.ts. */
  readonly read?: (path: string) => Uint8Array;
  parse(bytes: Uint8Array): T;
}

/** Reads the file once. A dangling symbolic link is an error, not a missing file. @throws the errors of `parse`; the system's error */
export function loadFile<T>(path: string, format: FileFormat<T>): T {
  if (lstatSync(path, { throwIfNoEntry: false }) === undefined) return format.absent;
  const stats = statSync(path);
  if (!stats.isFile()) throw new Error("not a regular file");
  const { maxBytes = RELOADED_FILE_MAX_BYTES, read = readChecked } = format;
  if (stats.size > maxBytes) throw new Error(`larger than ${maxBytes} bytes`);
  return format.parse(read(path));
}

export class ReloadedFile<T> {
  /** The last good content; null: there has been none, and the reader must fail closed. */
  value: T | null = null;
  /** Why the current file is not in force, or null. */
  failure: string | null = null;
  readonly #path: string;
  readonly #format: FileFormat<T>;
  #stamp: string | null = null;

  constructor(path: string, format: FileFormat<T>) {
    this.#path = path;
    this.#format = format;
  }

  /** Reads the file if it has changed. Returns whether there is a new value or a new failure. */
  refresh(): boolean {
    try {
      const stats = statSync(this.#path, { bigint: true, throwIfNoEntry: false });
      const stamp = stats === undefined ? "absent" : `${stats.ino} ${stats.size} ${stats.mtimeNs} ${stats.ctimeNs}`;
      if (stamp === this.#stamp) return false;
      this.#stamp = stamp;
      this.value = loadFile(this.#path, this.#format);
      this.failure = null;
      return true;
    } catch (error) {
      // A system error, such as EMFILE, can be transient, so retry even if the file is unchanged.
      if (error instanceof Error && "code" in error) this.#stamp = null;
      const before = this.failure;
      this.failure = messageOf(error);
      return this.failure !== before;
    }
  }
}
