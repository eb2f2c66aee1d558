/**
 * Keeps chunk files open, because they are read repeatedly, a few blocks at a time. A 64 KiB read then costs one trip through the thread
 * pool (40 us) instead of four (300 us).
 */

import { closeSync, constants, fstatSync, openSync, read, readv, statSync } from "node:fs";
import { discard } from "#common/discard.ts";
import { duplicate, sizeOf } from "#ffi/libc/libc.ts";
import { readCached } from "#ffi/libc/preadv2.ts";
import { readInKernel } from "./kernel-reads.ts";

const OPEN_DEFAULT = 128;
const DIRECT_FLAGS = constants.O_RDONLY | constants.O_DIRECT;
/** The target of reads whose bytes are not used. It stays in the CPU's cache, which makes the copy cheap. */
const DISCARDED = Buffer.allocUnsafeSlow(64 * 1024);
/** Starting a larger read is work enough for another thread. */
const KERNEL_READ_MAX_BYTES = 1024 * 1024;
/** A shared file is closed after one to two times this without a read. Until then a deleted one keeps its space. */
const IDLE_MS = 1_000;

interface OpenFile {
  readonly path: string;
  readonly bytes: number;
  /** Descriptors without and with O_DIRECT, each opened on demand. */
  fd: number | null;
  directFd: number | null;
  /** The file's inode number, or null unless the files are shared. */
  readonly inode: bigint | null;
  isIdle: boolean;
  readers: number;
  /** Whether the file was evicted from the map. The last reader closes it. */
  dropped: boolean;
}

export class OpenFiles {
  readonly #max: number;
  /** The open files, least recently used first. */
  readonly #files = new Map<string, OpenFile>();
  readonly #isShared: boolean;
  #idleTimer: ReturnType<typeof setTimeout> | null = null;

  /** `isShared` says that another process deletes and replaces the files, so nobody calls `drop`. */
  constructor(max = OPEN_DEFAULT, { isShared = false } = {}) {
    this.#max = max;
    this.#isShared = isShared;
  }

  /**
   * Size of the file when it was opened. Files here never change: they are replaced. Call it before each read of a shared file.
   * @param expectsDirect readDirect will probably follow, and then need not open the file again
   * @throws the system's error
   */
  size(path: string, expectsDirect = false): number {
    const inode = this.#files.get(path)?.inode;
    if (inode != null && inode !== statSync(path, { bigint: true, throwIfNoEntry: false })?.ino) this.drop(path);
    return this.#open(path, expectsDirect).bytes;
  }

  /**
   * Synchronously fills `target` from `offset`, as far as the page cache has the data.
   * @returns the bytes read; null if the filesystem cannot tell what is cached @throws system errors
   */
  readCached(path: string, target: Uint8Array, offset: number): number | null {
    return readCached(bufferedFd(this.#open(path)), target, offset);
  }

  /** Fills `target` from `offset`. @returns the bytes read, fewer at the file's end */
  read(path: string, target: Uint8Array, offset: number): Promise<number> {
    const file = this.#open(path);
    return this.#read(file, bufferedFd(file), target, offset);
  }

  /**
   * Like read, with O_DIRECT (open(2)). The address and length of `target`, and `offset`, must be block-aligned.
   * @throws system errors; EINVAL if the filesystem lacks O_DIRECT
   */
  async readDirect(path: string, target: Uint8Array, offset: number): Promise<number> {
    const file = this.#open(path);
    file.directFd ??= openSync(path, DIRECT_FLAGS);
    return await this.#read(file, file.directFd, target, offset);
  }

  /** Reads bytes [offset, end) into the page cache. @throws system errors */
  async load(path: string, offset: number, end: number): Promise<void> {
    const file = this.#open(path);
    const targets = new Array<Buffer>(Math.ceil((end - offset) / DISCARDED.length)).fill(DISCARDED);
    file.readers++;
    try {
      await new Promise<void>((resolve, reject) =>
        readv(bufferedFd(file), targets, offset, (error) => (error ? reject(error) : resolve())),
      );
    } finally {
      leave(file);
    }
  }

  /** A descriptor that the caller closes. @throws system errors */
  duplicate(path: string): number {
    return duplicate(bufferedFd(this.#open(path)));
  }

  async #read(file: OpenFile, fd: number, target: Uint8Array, offset: number): Promise<number> {
    file.readers++;
    try {
      let done = 0;
      while (done < target.length && offset + done < file.bytes) {
        const isSmallDirect = fd === file.directFd && done === 0 && target.length <= KERNEL_READ_MAX_BYTES;
        const count = (isSmallDirect ? await readInKernel(fd, target, offset) : null) ?? (await readOnce(fd, target, done, offset + done));
        if (count === 0) break;
        done += count;
      }
      return done;
    } finally {
      leave(file);
    }
  }

  #open(path: string, expectsDirect = false): OpenFile {
    const known = this.#files.get(path);
    if (known !== undefined) {
      this.#files.delete(path);
      this.#files.set(path, known);
      known.isIdle = false;
      return known;
    }
    const directFd = expectsDirect ? tryOpenDirect(path) : null;
    const fd = directFd ?? openSync(path, "r");
    let bytes: number;
    let inode: bigint | null;
    try {
      bytes = sizeOf(fd);
      inode = this.#isShared ? fstatSync(fd, { bigint: true }).ino : null;
    } catch (error) {
      closeSync(fd);
      throw error;
    }
    const file = { path, bytes, fd: directFd === null ? fd : null, directFd, inode, isIdle: false, readers: 0, dropped: false };
    this.#files.set(path, file);
    if (this.#files.size > this.#max) for (const oldest of this.#files.keys()) if (this.drop(oldest)) break;
    if (this.#isShared) this.#closeIdleLater();
    return file;
  }

  #closeIdleLater(): void {
    this.#idleTimer ??= setTimeout(() => {
      this.#idleTimer = null;
      for (const file of this.#files.values()) {
        if (file.isIdle) this.drop(file.path);
        else file.isIdle = true;
      }
      if (this.#files.size > 0) this.#closeIdleLater();
    }, IDLE_MS).unref();
  }

  /** Call when the file was replaced or deleted. Reads in flight continue on the old one. */
  drop(path: string): boolean {
    const file = this.#files.get(path);
    if (file === undefined) return false;
    this.#files.delete(path);
    file.dropped = true;
    if (file.readers === 0) closeFile(file);
    return true;
  }

  close(): void {
    for (const path of [...this.#files.keys()]) this.drop(path);
  }
}

function bufferedFd(file: OpenFile): number {
  file.fd ??= openSync(file.path, "r");
  return file.fd;
}

/** Returns null if the open fails, perhaps because the filesystem lacks O_DIRECT. An ordinary open reports any other cause. */
function tryOpenDirect(path: string): number | null {
  try {
    return openSync(path, DIRECT_FLAGS);
  } catch (error) {
    discard(error);
    return null;
  }
}

function leave(file: OpenFile): void {
  file.readers--;
  if (file.dropped && file.readers === 0) closeFile(file);
}

function closeFile({ fd, directFd }: OpenFile): void {
  if (fd !== null) closeSync(fd);
  if (directFd !== null) closeSync(directFd);
}

function readOnce(fd: number, target: Uint8Array, at: number, offset: number): Promise<number> {
  return new Promise((resolve, reject) => {
    read(fd, target, at, target.length - at, offset, (error, count) => {
      if (error) reject(error);
      else resolve(count);
    });
  });
}
