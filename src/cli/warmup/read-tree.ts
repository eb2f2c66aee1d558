/** Warms up another user's mount by reading through it. The kernel checks the permissions, and nothing is pinned. */
import { closeSync, constants, lstatSync, openSync, readdirSync, readSync, type Stats, statSync } from "node:fs";
import { ExitStatus, reportFailure } from "#common/process/failure.ts";
import { pathBytes, pathText } from "#common/protocol/codec/path-text.ts";

/** The largest FUSE request. */
const READ_BYTES = 1024 * 1024;

export class TreeReader {
  files = 0;
  bytes = 0;
  readonly #device: number;
  readonly #seen = new Set<number>();
  readonly #buffer = Buffer.allocUnsafe(READ_BYTES);

  /** Stays on the filesystem `device`. */
  constructor(device: number) {
    this.#device = device;
  }

  /** Follows symbolic links to files, and one at the top to anything. An unreadable path is reported, and the others are still read. */
  read(path: string, isTop = true): void {
    try {
      const own = lstatSync(pathBytes(path));
      const stat = own.isSymbolicLink() ? statSync(pathBytes(path)) : own;
      if (stat.dev !== this.#device || this.#seen.has(stat.ino)) return;
      if (stat.isFile()) this.#readFile(path, stat);
      else if (stat.isDirectory() && (isTop || stat === own))
        for (const name of readdirSync(pathBytes(path), "buffer")) this.read(`${path}/${pathText(Buffer.from(name))}`, false);
    } catch (error) {
      const { code } = error as NodeJS.ErrnoException;
      if (code === undefined) throw error;
      // A link that dangles or loops, or a file that was deleted meanwhile.
      if (code === "ENOENT" || code === "ELOOP") return;
      const why = code === "EACCES" ? "permission denied" : `cannot be read (${code})`;
      process.exitCode = reportFailure({ exitStatus: ExitStatus.failure, message: `${path}: ${why}` });
    }
  }

  #readFile(path: string, { ino }: Stats): void {
    this.#seen.add(ino);
    const fd = openSync(pathBytes(path), constants.O_RDONLY | constants.O_NONBLOCK);
    try {
      for (let got = readSync(fd, this.#buffer); got > 0; got = readSync(fd, this.#buffer)) this.bytes += got;
      this.files++;
    } finally {
      closeSync(fd);
    }
  }
}
