/** Warms up a mount by reading through it. The kernel checks the permissions, and nothing is pinned. */
import { constants, lstatSync, openSync, readdirSync, readlinkSync, readSync, realpathSync, statSync } from "node:fs";
import { UNCOUNTED_READ } from "#client/fs/posix/vfs.ts";
import { LINKS_NAMED_MAX, type UnstagedLink } from "#client/staging/reports.ts";
import { closing } from "#common/closing.ts";
import { codeOf } from "#common/code-of.ts";
import { ExitStatus, reportFailure } from "#common/process/failure.ts";
import { join, pathBytes, pathText } from "#common/protocol/codec/path-text.ts";
import type { MountedPath } from "../shared/mounts/mounted-path.ts";

/** The largest FUSE request. */
const READ_BYTES = 1024 * 1024;

export class TreeReader {
  files = 0;
  bytes = 0;
  readonly unstagedLinks = { count: 0, first: [] as UnstagedLink[] };
  readonly #top: MountedPath;
  readonly #seen = new Set<number>();
  readonly #buffer = Buffer.allocUnsafe(READ_BYTES);

  /** Stays on the filesystem of `top`. */
  constructor(top: MountedPath) {
    this.#top = top;
  }

  /** Follows symbolic links as staging does. An unreadable path is reported, and the others are still read. */
  read(path: string): void {
    try {
      const reason = lstatSync(pathBytes(path)).isSymbolicLink() ? this.#whyNotFollowed(path) : null;
      if (reason === null) this.#readTarget(path);
      else this.#skip(path, reason);
    } catch (error) {
      const code = codeOf(error);
      if (code === "") throw error;
      // The file was deleted meanwhile.
      if (code === "ENOENT") return;
      const why = code === "EACCES" ? "permission denied" : `cannot be read (${code})`;
      process.exitCode = reportFailure({ exitStatus: ExitStatus.failure, message: `${path}: ${why}` });
    }
  }

  #readTarget(path: string): void {
    const stat = statSync(pathBytes(path));
    if (stat.dev !== this.#top.stat.dev || this.#seen.has(stat.ino)) return;
    this.#seen.add(stat.ino);
    if (stat.isFile()) this.#readFile(path);
    else if (stat.isDirectory())
      for (const name of readdirSync(pathBytes(path), "buffer")) this.read(`${path}/${pathText(Buffer.from(name))}`);
  }

  #whyNotFollowed(link: string): UnstagedLink["reason"] | null {
    try {
      if (statSync(pathBytes(link)).dev !== this.#top.stat.dev) return "outside";
      return this.#top.path.startsWith(`${pathText(realpathSync(pathBytes(link), "buffer"))}/`) ? "ancestor" : null;
    } catch (error) {
      const code = codeOf(error);
      if (code === "ENOENT" || code === "ENOTDIR") return "dangling";
      if (code === "ELOOP") return "loop";
      throw error;
    }
  }

  #skip(link: string, reason: UnstagedLink["reason"]): void {
    if (++this.unstagedLinks.count > LINKS_NAMED_MAX) return;
    const path = join(this.#top.treePath, link.slice(this.#top.path.length));
    this.unstagedLinks.first.push({ path, target: pathText(readlinkSync(pathBytes(link), "buffer")), reason });
  }

  #readFile(path: string): void {
    using file = closing(openSync(pathBytes(path), constants.O_RDONLY | constants.O_NONBLOCK | UNCOUNTED_READ));
    for (let got = readSync(file.fd, this.#buffer); got > 0; got = readSync(file.fd, this.#buffer)) this.bytes += got;
    this.files++;
  }
}
