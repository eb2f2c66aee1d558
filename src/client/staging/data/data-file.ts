/**
 * I/O on an image or a pack. It uses O_DIRECT where supported. That halves the CPU time, and the kernel caches applications' reads of the
 * mount anyway.
 */
import { closeSync, constants, fdatasync, fstatSync, ftruncateSync, openSync, readv, writev } from "node:fs";
import { promisify } from "node:util";
import { padded } from "#client/cache/disk/staging-disk.ts";
import { codeOf } from "#common/code-of.ts";
import { MIB } from "#common/protocol/limits.ts";
import { ENXIO, SEEK_DATA, SEEK_HOLE } from "#ffi/libc/constants.ts";
import { seek } from "#ffi/libc/flock.ts";
import { punchHole } from "#ffi/libc/libc.ts";
import { stampOf } from "./image-stamp.ts";

/** The unit in which ranges are zeroed or compared with zeros. */
const PIECE_BYTES = MIB;

export interface Range {
  readonly start: number;
  readonly end: number;
}

function transfer(call: typeof readv | typeof writev, fd: number, views: readonly Uint8Array[], position: number): Promise<number> {
  return new Promise((resolve, reject) => {
    call(fd, views, position, (error, count) => (error ? reject(error) : resolve(count)));
  });
}

function after(views: readonly Uint8Array[], bytes: number): Uint8Array[] {
  let skipped = 0;
  return views.flatMap((view) => {
    const rest = view.subarray(Math.max(0, bytes - skipped));
    skipped += view.length;
    return rest.length === 0 ? [] : [rest];
  });
}

/** All methods throw the system's errors. */
export class DataFile implements Disposable {
  readonly path: string;
  readonly #flags: number;
  readonly #fd: number;
  /** A buffered descriptor for an unaligned tail, or for everything if O_DIRECT fails. */
  #plainFd: number | null = null;
  #isDirect = true;
  #users = 1;

  /** "create" keeps existing content, so that an interrupted run can resume. */
  constructor(path: string, mode: "read" | "write" | "create") {
    this.path = path;
    this.#flags = constants.O_NOFOLLOW | (mode === "read" ? constants.O_RDONLY : constants.O_RDWR);
    const flags = this.#flags | (mode === "create" ? constants.O_CREAT : 0);
    try {
      this.#fd = openSync(path, flags | constants.O_DIRECT, 0o600);
    } catch (error) {
      if (codeOf(error) !== "EINVAL") throw error;
      this.#isDirect = false;
      this.#fd = openSync(path, flags, 0o600);
    }
  }

  /** Keeps the file open until it is disposed once more. */
  retain(): this {
    this.#users++;
    return this;
  }

  get size(): number {
    return fstatSync(this.#fd).size;
  }

  get stamp(): string {
    return stampOf(fstatSync(this.#fd, { bigint: true }));
  }

  resize(bytes: number): void {
    if (this.size !== bytes) ftruncateSync(this.#fd, bytes);
  }

  #plain(): number {
    this.#plainFd ??= openSync(this.path, this.#flags);
    return this.#plainFd;
  }

  async #direct(call: typeof readv | typeof writev, views: readonly Uint8Array[], position: number): Promise<number> {
    if (this.#isDirect) {
      try {
        return await transfer(call, this.#fd, views, position);
      } catch (error) {
        if (codeOf(error) !== "EINVAL") throw error;
        this.#isDirect = false;
      }
    }
    return await transfer(call, this.#plain(), views, position);
  }

  /** Writes the views at a position. Only the last view may have a length that is not padded. */
  async write(views: readonly Uint8Array[], position: number): Promise<void> {
    for (let left = views, at = position; left.length > 0;) {
      const aligned = left.filter(({ length }) => length === padded(length));
      const written = await (aligned[0] === left[0] ? this.#direct(writev, aligned, at) : transfer(writev, this.#plain(), left, at));
      if (written === 0) throw Object.assign(new Error(`${this.path}: write returned 0 bytes`), { code: "EIO" });
      at += written;
      left = after(left, written);
    }
  }

  /** The views must be padded. Returns the bytes read, fewer at the end of the file. */
  read(views: readonly Uint8Array[], position: number): Promise<number> {
    return this.#direct(readv, views, position);
  }

  /** The parts of a range that are not holes, in pieces. */
  *#dataIn({ start, end }: Range): Generator<Range> {
    for (let at = start; at < end;) {
      const data = seek(this.#fd, at, SEEK_DATA);
      if (data === -ENXIO || data >= end) return;
      // Without SEEK_DATA support, everything is data.
      const from = Math.max(at, data);
      const hole = seek(this.#fd, from, SEEK_HOLE);
      at = Math.min(end, from + PIECE_BYTES, hole > from ? hole : end);
      yield { start: from, end: at };
    }
  }

  async isZero(range: Range): Promise<boolean> {
    for (const { start, end } of this.#dataIn(range)) {
      const bytes = Buffer.alloc(end - start);
      await transfer(readv, this.#plain(), [bytes], start);
      if (!bytes.equals(Buffer.alloc(bytes.length))) return false;
    }
    return true;
  }

  /** Overwrites the data in a range with zeros. Returns whether there was any. */
  async zero(range: Range): Promise<boolean> {
    let hadData = false;
    for (const { start, end } of this.#dataIn(range)) {
      await this.write([Buffer.alloc(end - start)], start);
      hadData = true;
    }
    return hadData;
  }

  sync(): Promise<void> {
    return promisify(fdatasync)(this.#fd);
  }

  /** Frees the disk space of a range, if the filesystem can. */
  free({ start, end }: Range): void {
    if (end > start) punchHole(this.#fd, start, end - start);
  }

  [Symbol.dispose](): void {
    if (--this.#users > 0) return;
    closeSync(this.#fd);
    if (this.#plainFd !== null) closeSync(this.#plainFd);
  }
}
