/**
 * Reads the file of an open SQLite database without costing the process its lock. Closing any descriptor of a file drops all of the
 * process's POSIX locks on it (sqlite.org/howtocorrupt.html, 2.2). So each file has one descriptor, which stays open until the last
 * connection and the last read have ended, also if the database is renamed and reopened meanwhile.
 */
import { closeSync, openSync, readv, statSync } from "node:fs";
import { promisify } from "node:util";

interface SharedFile {
  /** The file's descriptor, or null until the first read. */
  fd: number | null;
  /** Readers, and reads in flight. */
  users: number;
}

/** The open database files, by device and inode. */
const files = new Map<string, SharedFile>();

export class DatabaseReader {
  readonly #path: string;
  readonly #key: string;
  readonly #file: SharedFile;
  #isClosed = false;

  /** Create one with each connection. @throws system errors */
  constructor(path: string) {
    const { dev, ino } = statSync(path, { bigint: true });
    this.#path = path;
    this.#key = `${dev}:${ino}`;
    this.#file = files.get(this.#key) ?? { fd: null, users: 0 };
    this.#file.users++;
    files.set(this.#key, this.#file);
  }

  /** @returns the number of bytes read; 0 at the end of the file, and after close() @throws system errors */
  async read(buffers: Uint8Array[], position: number): Promise<number> {
    if (this.#isClosed) return 0;
    this.#file.fd ??= openSync(this.#path, "r");
    this.#file.users++;
    try {
      return (await promisify(readv)(this.#file.fd, buffers, position)).bytesRead;
    } finally {
      this.#leave();
    }
  }

  /** Call it once, after the connection is closed. */
  close(): void {
    this.#isClosed = true;
    this.#leave();
  }

  #leave(): void {
    if (--this.#file.users > 0) return;
    files.delete(this.#key);
    if (this.#file.fd !== null) closeSync(this.#file.fd);
  }
}
