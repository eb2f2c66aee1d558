/**
 * Enforces the kernel's passthrough rule: an inode has one I/O mode at a time (fs/fuse/iomode.c, Linux 6.9 to 6.18).
 *
 * The kernel either caches a file's pages or reads its backing file, and an open in the other mode fails with EIO. While a backing file is
 * in use, FOPEN_DIRECT_IO requires the same backing file. Mapping such a descriptor maps the backing file, so writes through the mapping
 * would never reach us. Therefore:
 * - The first open decides. While an inode is open in the ordinary mode, later opens use that mode too.
 * - While it is open by passthrough, readers of the same image use passthrough too. O_DIRECT readers also get FOPEN_DIRECT_IO.
 * - For writers and readers of a newer version, the file gets a new node id and the open fails with ESTALE. The kernel repeats the lookup
 *   and opens the new id (do_filp_open), invisibly to the application. Existing descriptors keep reading the image.
 * - An open without a name to look up (/proc/self/fd/N) is retried with the old node id. A reader then gets the original descriptor's
 *   content, and a writer gets EBUSY.
 */
import type { BackingFile } from "#client/cache/images/backing-file.ts";
import { FsError } from "#client/fs/posix/errno.ts";
import { type HandleId, type Opened, OpenFlag } from "#client/fs/posix/vfs.ts";
import type { NodeIdTable } from "../wire/node-ids.ts";

/** The kernel's backing files; see BackingTable. */
export interface BackingIds {
  /** Acquires the file and returns the kernel's positive id. Returns 0, with nothing acquired, if passthrough is unavailable. */
  open(file: BackingFile): number;
  /** Releases the file. */
  close(file: BackingFile, id: number): void;
}

export interface IoModeNotes {
  /** Tells the next process that the handle uses passthrough or an outdated node id. */
  markSeparateMode(handle: HandleId): void;
}

/** The kernel's OPEN request. */
export interface OpenRequest {
  readonly ino: number;
  /** The generation in the request's node id. */
  readonly generation: number;
  readonly flags: number;
  /** The calling thread, or 0 if unknown. */
  readonly pid: number;
}

/** The I/O modes of open files, for a handover. */
export interface HandedModes {
  readonly ordinary: readonly (readonly [ino: number, handles: number])[];
  readonly strays: readonly HandleId[];
  /** Node ids that are open by passthrough. A backing id belongs to the connection, not to the process that registered it. */
  readonly readings: readonly { key: string; id: number; path: string; bytes: number; handles: readonly HandleId[] }[];
}

/** A node id that is open by passthrough. */
interface Reading {
  readonly file: BackingFile;
  readonly id: number;
  readonly key: string;
  handles: number;
}

/** The kernel retries a refused open after one lookup. After this long, the thread's open counts as a new one. */
const RETRY_MS = 1_000;

function keyOf(ino: number, generation: number): string {
  return `${ino}.${generation}`;
}

function isWriting(flags: number): boolean {
  return (flags & OpenFlag.O_ACCMODE) !== OpenFlag.O_RDONLY || (flags & OpenFlag.O_TRUNC) !== 0;
}

export class IoModes {
  readonly #ids: BackingIds;
  readonly #nodeIds: NodeIdTable;
  readonly #onOutdated: (ino: number, generation: number) => Promise<void>;
  readonly #nowMs: () => number;
  readonly #notes: IoModeNotes | null;
  #pendingInvalidation: Promise<void> | null = null;
  /** The number of ordinary handles of each inode's current node id. */
  readonly #ordinary = new Map<number, number>();
  /** Node ids that are open by passthrough, current ones and older ones. */
  readonly #readings = new Map<string, Reading>();
  readonly #readingOf = new Map<HandleId, Reading>();
  /** Ordinary handles of older node ids. */
  readonly #strays = new Set<HandleId>();
  /** Each thread's refused open, which the kernel should retry with the new node id. */
  readonly #refused = new Map<number, { ino: number; atMs: number }>();

  /** `onOutdated` invalidates the kernel's caches of this generation of a file, and resolves when that is done. */
  constructor(
    ids: BackingIds,
    nodeIds: NodeIdTable,
    onOutdated: (ino: number, generation: number) => Promise<void> = () => Promise.resolve(),
    nowMs: () => number = () => performance.now(),
    notes: IoModeNotes | null = null,
  ) {
    this.#notes = notes;
    this.#ids = ids;
    this.#nodeIds = nodeIds;
    this.#onOutdated = onOutdated;
    this.#nowMs = nowMs;
  }

  /**
   * Call it before Vfs.open. Throws FsError ESTALE if the open needs a new node id, and EBUSY if none is available.
   * @returns true if the kernel has retried with an outdated node id
   */
  isOutdatedRetry(request: OpenRequest): boolean {
    const { ino, generation, flags, pid } = request;
    const isOld = generation !== this.#nodeIds.generation(ino);
    if (isOld && this.#wasRefused(ino, pid)) {
      this.#refused.delete(pid);
      if (isWriting(flags) && this.#reading(ino, generation) !== undefined) throw new FsError("EBUSY");
      return true;
    }
    if (isWriting(flags) && (this.#moveIfConflicting(ino, flags, null) || isOld)) throw this.#refusal(ino, pid);
    if (!isOld && this.#refused.size > 0) this.#refused.delete(pid);
    return false;
  }

  /**
   * Call it after Vfs.open. Records the handle, and restricts `opened` to the modes that the kernel allows. Throws FsError ESTALE if the
   * open needs a new node id. The caller must then release the handle.
   * @returns the backing id, or 0 without passthrough
   */
  enter(request: OpenRequest, isOutdatedRetry: boolean, opened: Opened): number {
    const { ino, generation, flags, pid } = request;
    if (isOutdatedRetry) {
      const reading = this.#reading(ino, generation);
      return reading === undefined ? this.#enterOutdated(opened) : this.#follow(reading, opened);
    }
    // The kernel retries only once, so the node id that it finds then must allow this mode.
    const hasMoved = this.#moveIfConflicting(ino, flags, opened.backing);
    if (hasMoved || generation !== this.#nodeIds.generation(ino)) throw this.#refusal(ino, pid);
    const reading = this.#reading(ino, generation);
    return reading === undefined ? this.#begin(ino, generation, opened) : this.#follow(reading, opened);
  }

  /** Like `enter`, for a CREATE that may have found an existing file. Its reply carries the node id, so no retry is needed. */
  enterFound(ino: number, flags: number, opened: Opened): number {
    this.#moveIfConflicting(ino, flags, opened.backing);
    return this.enter({ ino, generation: this.#nodeIds.generation(ino), flags, pid: 0 }, false, opened);
  }

  /** Gives the file a new node id if the current one uses passthrough and conflicts with this open. Returns whether it did. */
  #moveIfConflicting(ino: number, flags: number, backing: BackingFile | null): boolean {
    const generation = this.#nodeIds.generation(ino);
    const reading = this.#reading(ino, generation);
    if (reading === undefined || (!isWriting(flags) && backing === reading.file)) return false;
    if (!this.#nodeIds.canMove(ino)) throw new FsError("EBUSY");
    this.#nodeIds.move(ino);
    this.#invalidate(ino, generation);
    return true;
  }

  #invalidate(ino: number, generation: number): void {
    const pendingInvalidation: Promise<void> = Promise.all([this.#pendingInvalidation, this.#onOutdated(ino, generation)]).then(() => {
      if (this.#pendingInvalidation === pendingInvalidation) this.#pendingInvalidation = null;
    });
    this.#pendingInvalidation = pendingInvalidation;
  }

  /** Resolves when pending invalidations are done (null: none). A reply that causes one must wait for it. */
  get pendingInvalidation(): Promise<void> | null {
    return this.#pendingInvalidation;
  }

  #reading(ino: number, generation: number): Reading | undefined {
    return this.#readings.size === 0 ? undefined : this.#readings.get(keyOf(ino, generation));
  }

  #begin(ino: number, generation: number, opened: Opened): number {
    const ordinary = this.#ordinary.get(ino) ?? 0;
    if (opened.backing !== null && !opened.directIo && ordinary === 0 && this.#nodeIds.canMove(ino) && !this.#isAwaited(ino)) {
      const id = this.#ids.open(opened.backing);
      if (id > 0) {
        const reading = { file: opened.backing, id, key: keyOf(ino, generation), handles: 0 };
        this.#readings.set(reading.key, reading);
        return this.#follow(reading, opened);
      }
    }
    this.#ordinary.set(ino, ordinary + 1);
    if (this.#nodeIds.hasMoved(ino)) opened.keepCache = false;
    return 0;
  }

  #follow(reading: Reading, opened: Opened): number {
    reading.handles++;
    this.#readingOf.set(opened.handle, reading);
    this.#notes?.markSeparateMode(opened.handle);
    // The kernel refuses FOPEN_KEEP_CACHE together with passthrough.
    opened.keepCache = false;
    return reading.id;
  }

  /** Bypasses the page cache: an outdated node id's pages would be a second copy that is never invalidated. */
  #enterOutdated(opened: Opened): number {
    this.#strays.add(opened.handle);
    this.#notes?.markSeparateMode(opened.handle);
    opened.keepCache = false;
    opened.directIo = true;
    return 0;
  }

  #refusal(ino: number, pid: number): FsError {
    const atMs = this.#nowMs();
    // Entries are ordered by time, and few are never retried.
    for (const [thread, refused] of this.#refused) {
      if (atMs - refused.atMs < RETRY_MS) break;
      this.#refused.delete(thread);
    }
    this.#refused.delete(pid);
    this.#refused.set(pid, { ino, atMs });
    return new FsError("ESTALE");
  }

  #wasRefused(ino: number, pid: number): boolean {
    const refused = this.#refused.get(pid);
    return pid !== 0 && refused?.ino === ino && this.#nowMs() - refused.atMs < RETRY_MS;
  }

  /** Whether a refused open is about to be retried. It must not be refused twice. */
  #isAwaited(ino: number): boolean {
    if (this.#refused.size === 0) return false;
    const nowMs = this.#nowMs();
    for (const refused of this.#refused.values()) if (refused.ino === ino && nowMs - refused.atMs < RETRY_MS) return true;
    return false;
  }

  /** Attributes were changed through this generation. If it is outdated, invalidates the current one. */
  changed(ino: number, generation: number): void {
    const current = this.#nodeIds.generation(ino);
    if (generation !== current) this.#invalidate(ino, current);
  }

  /** The handle is closed. */
  leave(ino: number, handle: HandleId): void {
    const reading = this.#readingOf.size === 0 ? undefined : this.#readingOf.get(handle);
    if (reading !== undefined) {
      this.#readingOf.delete(handle);
      if (--reading.handles > 0) return;
      this.#readings.delete(reading.key);
      this.#ids.close(reading.file, reading.id);
      return;
    }
    if (this.#strays.delete(handle)) return;
    const left = (this.#ordinary.get(ino) ?? 0) - 1;
    if (left > 0) this.#ordinary.set(ino, left);
    else this.#ordinary.delete(ino);
  }

  /** Exports the state for a handover. */
  describe(): HandedModes {
    const handlesOf = Map.groupBy(this.#readingOf.keys(), (handle) => this.#readingOf.get(handle));
    const readings = Array.from(this.#readings.values(), (reading) => {
      const { key, id, file } = reading;
      return { key, id, path: file.path, bytes: file.bytes, handles: handlesOf.get(reading) ?? [] };
    });
    return { ordinary: [...this.#ordinary], strays: [...this.#strays], readings };
  }

  /** Restores the previous process's state. `fileAt` returns this process's object for an image. */
  adopt({ ordinary, strays, readings }: HandedModes, fileAt: (path: string, bytes: number) => BackingFile): void {
    for (const [ino, count] of ordinary) this.#ordinary.set(ino, count);
    for (const handle of strays) this.#strays.add(handle);
    for (const { key, id, path, bytes, handles } of readings) {
      const reading = { key, id, file: fileAt(path, bytes), handles: handles.length };
      reading.file.retain();
      this.#readings.set(key, reading);
      for (const handle of handles) this.#readingOf.set(handle, reading);
    }
    for (const handle of [...this.#strays, ...this.#readingOf.keys()]) this.#notes?.markSeparateMode(handle);
  }

  /** The session is over: releases every image. */
  close(): void {
    for (const reading of this.#readings.values()) this.#ids.close(reading.file, reading.id);
    this.#readings.clear();
    this.#readingOf.clear();
  }
}
