/**
 * An LRU cache of an object store's chunks on the node's disk: DIR/chunk-cache/<tenant>/<64 hex digits>. It evicts at its size limit, and
 * when the disk is nearly full, because records have priority. Any failure is only a cache miss.
 */
import { constants, mkdirSync, readdirSync, rmSync, statfsSync, statSync } from "node:fs";
import { open, rename, rm, utimes } from "node:fs/promises";
import { join } from "node:path";
import { KIB, MIB } from "../../../protocol/limits.ts";
import { giveBuffer, takeBuffer } from "../../../transport/buffer-pool.ts";
import type { TakeMemory } from "../chunk-store.ts";
import { DiskSlots } from "../disk-slots.ts";
import { OpenFiles } from "../local/open-files.ts";
import type { ObjectPart } from "../objects/object-directory.ts";
import { blocksAround, objectLength, sumsFit, sumsLength, sumsOf } from "./cache-file.ts";

/** Free space left on the disk: the smaller of this size and this fraction. */
const RESERVE_BYTES = 1_024 * MIB;
const RESERVE_PART = 0.1;
const SPACE_CHECK_MS = 5_000;
/** Cached checksum lists, about 300 bytes each. */
const SUMS_MAX = 4_096;
/** Minimum interval for updating a file's mtime, which only restores the LRU order after a restart. */
const USED_MS = 600_000;
/** Concurrent writes. They share a thread pool with the node's fsyncs. */
const WRITES_MAX = 8;
/** Memory of the objects that wait for the disk, twice a reader's read-ahead. Further ones are not cached. */
const PENDING_MAX_BYTES = 128 * MIB;
/** An object counts as at least this, which bounds the number that wait. */
const PENDING_MIN_BYTES = 32 * KIB;
/** With more writes in flight the disk is behind, and the page cache absorbs the burst. */
const DIRECT_WRITES_MAX = 4;
/** Smaller chunks are not worth a second open and write. */
const DIRECT_MIN_BYTES = MIB;
const PAGE_BYTES = 4_096;

interface Entry {
  readonly bytes: number;
  usedMs: number;
}

export class ChunkCache {
  readonly #directory: string;
  readonly #maxBytes: number;
  readonly #open: OpenFiles;
  /** By <tenant>/<name>, the least recently used first. */
  readonly #entries = new Map<string, Entry>();
  readonly #sums = new Map<string, Buffer>();
  #bytes = 0;
  readonly #writes = new DiskSlots(WRITES_MAX, WRITES_MAX).tenant();
  #pendingBytes = 0;
  /** Size of the writes in flight. */
  #comingBytes = 0;
  #writeCount = 0;
  readonly #timer: ReturnType<typeof setInterval>;

  /** Adopts the files of an earlier process. @throws system errors */
  constructor(directory: string, maxBytes: number, openFilesMax?: number) {
    this.#directory = directory;
    this.#maxBytes = maxBytes;
    this.#open = new OpenFiles(openFilesMax);
    mkdirSync(directory, { recursive: true, mode: 0o700 });
    const found: [string, Entry][] = [];
    for (const tenant of readdirSync(directory)) {
      for (const name of readdirSync(join(directory, tenant))) {
        const stats = statSync(join(directory, tenant, name), { throwIfNoEntry: false });
        if (stats === undefined) continue;
        if (name.includes(".")) rmSync(join(directory, tenant, name), { force: true });
        else found.push([`${tenant}/${name}`, { bytes: stats.size, usedMs: stats.mtimeMs }]);
      }
    }
    for (const [key, entry] of found.sort(([, a], [, b]) => a.usedMs - b.usedMs)) this.#add(key, entry);
    this.#freeSpace(0);
    this.#timer = setInterval(() => this.#freeSpace(0), SPACE_CHECK_MS);
    this.#timer.unref();
  }

  #add(key: string, entry: Entry): void {
    this.#entries.set(key, entry);
    this.#bytes += entry.bytes;
  }

  /** Evicts until `bytes` more fit. Returns whether they do. */
  #freeSpace(bytes: number): boolean {
    try {
      const { bsize, blocks, bavail } = statfsSync(this.#directory);
      const reserve = Math.min(RESERVE_BYTES, RESERVE_PART * bsize * blocks);
      const coming = this.#comingBytes + bytes;
      let excess = Math.max(this.#bytes + coming - this.#maxBytes, reserve + coming - bsize * bavail);
      for (const [key, entry] of this.#entries) {
        if (excess <= 0) break;
        excess -= entry.bytes;
        this.drop(key);
      }
      return excess <= 0;
    } catch {
      return false;
    }
  }

  /** Invalidates an object that was deleted or replaced in the store. */
  drop(key: string): void {
    const entry = this.#entries.get(key);
    if (entry === undefined) return;
    this.#entries.delete(key);
    this.#sums.delete(key);
    this.#bytes -= entry.bytes;
    const path = join(this.#directory, key);
    this.#open.drop(path);
    try {
      rmSync(path, { force: true });
    } catch {
      // The disk fails, or is read-only: the next start finds the file again.
    }
  }

  /** Drops all of a tenant's objects. */
  forget(tenant: string): void {
    for (const key of [...this.#entries.keys()]) if (key.startsWith(`${tenant}/`)) this.drop(key);
  }

  /** `length` bytes from `offset`; null on a miss. */
  async get(key: string, offset: number, length: number, take: TakeMemory = takeBuffer): Promise<ObjectPart | null> {
    const entry = this.#entries.get(key);
    const totalBytes = entry === undefined ? null : objectLength(entry.bytes);
    if (entry === undefined || totalBytes === null) return null;
    const path = join(this.#directory, key);
    let buffer: Uint8Array | null = null;
    try {
      const end = Math.min(totalBytes, offset + length);
      if (offset >= end) return { bytes: new Uint8Array(0), totalBytes };
      const sums = this.#sums.get(key) ?? (await this.#readSums(key, path, totalBytes));
      const blocks = blocksAround(offset, end, totalBytes);
      const memory = take(blocks.end - blocks.start);
      buffer = memory;
      await this.#fill(path, memory, blocks.start);
      if (!sumsFit(sums, blocks.start, memory)) throw new Error("a block fails its checksum");
      this.#use(key, entry, path);
      return { bytes: memory.subarray(offset - blocks.start, end - blocks.start), totalBytes, release: () => giveBuffer(memory) };
    } catch {
      if (buffer !== null) giveBuffer(buffer);
      this.drop(key);
      return null;
    }
  }

  /** @throws Error */
  async #fill(path: string, target: Uint8Array, offset: number): Promise<void> {
    const cached = this.#open.readCached(path, target, offset) ?? 0;
    if (cached === target.length) return;
    if (cached + (await this.#open.read(path, target.subarray(cached), offset + cached)) < target.length)
      throw new Error("the file is truncated");
  }

  async #readSums(key: string, path: string, totalBytes: number): Promise<Buffer> {
    const sums = Buffer.alloc(sumsLength(totalBytes));
    await this.#fill(path, sums, totalBytes);
    if (this.#sums.size >= SUMS_MAX) for (const oldest of this.#sums.keys()) if (this.#sums.delete(oldest)) break;
    this.#sums.set(key, sums);
    return sums;
  }

  #use(key: string, entry: Entry, path: string): void {
    // It may have been dropped while it was read.
    if (this.#entries.get(key) !== entry) return;
    this.#entries.delete(key);
    this.#entries.set(key, entry);
    const now = Date.now();
    if (now - entry.usedMs < USED_MS) return;
    entry.usedMs = now;
    utimes(path, now / 1_000, now / 1_000).catch(() => undefined);
  }

  /** Caches a whole object if space and the disk allow. Resolves when `object` is no longer read; never rejects. */
  async keep(key: string, object: Uint8Array): Promise<void> {
    const memoryBytes = Math.max(PENDING_MIN_BYTES, object.buffer.byteLength);
    if (this.#pendingBytes + memoryBytes > PENDING_MAX_BYTES) return;
    this.#pendingBytes += memoryBytes;
    await this.#writes.use(() => this.#write(key, object));
    this.#pendingBytes -= memoryBytes;
  }

  async #write(key: string, object: Uint8Array): Promise<void> {
    const bytes = object.length + sumsLength(object.length);
    if (this.#entries.has(key) || !this.#freeSpace(bytes)) return;
    this.#comingBytes += bytes;
    const path = join(this.#directory, key);
    const temporaryPath = `${path}.${this.#writeCount++}`;
    try {
      mkdirSync(join(path, ".."), { recursive: true, mode: 0o700 });
      const file = await open(temporaryPath, "wx", 0o600);
      try {
        const isDirect = object.length >= DIRECT_MIN_BYTES && this.#writes.used <= DIRECT_WRITES_MAX;
        const written = isDirect ? await writeDirect(temporaryPath, object) : 0;
        await file.writev([object.subarray(written), sumsOf(object)], written);
      } finally {
        await file.close();
      }
      if (this.#entries.has(key)) throw new Error("the chunk was cached concurrently");
      await rename(temporaryPath, path);
      this.#add(key, { bytes, usedMs: Date.now() });
    } catch {
      await rm(temporaryPath, { force: true }).catch(() => undefined);
    } finally {
      this.#comingBytes -= bytes;
    }
  }

  close(): void {
    clearInterval(this.#timer);
    this.#open.close();
  }
}

/**
 * Writes the whole pages of `object` with O_DIRECT. Most chunks are read once, and filling the page cache costs 45 % of a node's CPU for
 * such a stream.
 * @returns bytes written: 0 if the filesystem or the memory's alignment prevents it
 */
async function writeDirect(path: string, object: Uint8Array): Promise<number> {
  try {
    await using file = await open(path, constants.O_WRONLY | constants.O_DIRECT);
    return (await file.write(object, 0, object.length - (object.length % PAGE_BYTES), 0)).bytesWritten;
  } catch {
    return 0;
  }
}
