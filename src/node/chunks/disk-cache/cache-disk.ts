/** The LRU order of one cache directory. It evicts at its size limit, and when the disk is nearly full, because records have priority. */
import { mkdirSync, readdirSync, rmSync, statfsSync, statSync } from "node:fs";
import { rm, utimes } from "node:fs/promises";
import { join } from "node:path";
import { MIB } from "../../../protocol/limits.ts";

/** Free space left on the disk: the smaller of this size and this fraction. */
const RESERVE_BYTES = 1_024 * MIB;
const RESERVE_PART = 0.1;
/** Minimum interval for updating a file's mtime, which only restores the LRU order after a restart. */
const USED_MS = 600_000;

interface Entry {
  readonly bytes: number;
  usedMs: number;
}

export class CacheDisk {
  /** Size of the writes in flight. */
  comingBytes = 0;
  readonly #directory: string;
  readonly #maxBytes: number;
  readonly #onDrop: (key: string) => void;
  /** By key, the least recently used first. */
  readonly #entries = new Map<string, Entry>();
  #bytes = 0;

  /** Adopts the files of an earlier process that `belong` here, and deletes the others. @throws system errors */
  constructor(directory: string, maxBytes: number, belongs: (key: string) => boolean, onDrop: (key: string) => void) {
    this.#directory = directory;
    this.#maxBytes = maxBytes;
    this.#onDrop = onDrop;
    mkdirSync(directory, { recursive: true, mode: 0o700 });
    const found: [string, Entry][] = [];
    for (const tenant of readdirSync(directory)) {
      for (const name of readdirSync(join(directory, tenant))) {
        const key = `${tenant}/${name}`;
        const stats = statSync(join(directory, key), { throwIfNoEntry: false });
        if (stats === undefined) continue;
        if (name.includes(".") || !belongs(key)) rmSync(join(directory, key), { force: true });
        else found.push([key, { bytes: stats.size, usedMs: stats.mtimeMs }]);
      }
    }
    for (const [key, { bytes, usedMs }] of found.sort(([, a], [, b]) => a.usedMs - b.usedMs)) this.add(key, bytes, usedMs);
    this.freeSpace(0);
  }

  has(key: string): boolean {
    return this.#entries.has(key);
  }

  add(key: string, bytes: number, usedMs: number): void {
    this.#entries.set(key, { bytes, usedMs });
    this.#bytes += bytes;
  }

  use(key: string): void {
    const entry = this.#entries.get(key);
    // It may have been dropped while it was read.
    if (entry === undefined) return;
    this.#entries.delete(key);
    this.#entries.set(key, entry);
    const now = Date.now();
    if (now - entry.usedMs < USED_MS) return;
    entry.usedMs = now;
    utimes(join(this.#directory, key), now / 1_000, now / 1_000).catch(() => undefined);
  }

  /** Evicts until `bytes` more fit. Returns whether they do. */
  freeSpace(bytes: number): boolean {
    try {
      const { bsize, blocks, bavail } = statfsSync(this.#directory);
      const reserve = Math.min(RESERVE_BYTES, RESERVE_PART * bsize * blocks);
      const coming = this.comingBytes + bytes;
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

  drop(key: string): void {
    if (this.#remove(key)) removeFile(join(this.#directory, key));
  }

  #remove(key: string): boolean {
    const entry = this.#entries.get(key);
    if (entry === undefined) return false;
    this.#entries.delete(key);
    this.#bytes -= entry.bytes;
    this.#onDrop(key);
    return true;
  }

  /** Drops all of a tenant's objects. Never rejects. */
  async forget(tenant: string): Promise<void> {
    for (const key of this.#entries.keys()) if (key.startsWith(`${tenant}/`)) this.#remove(key);
    await rm(join(this.#directory, tenant), { recursive: true, force: true }).catch(() => undefined);
  }
}

export function removeFile(path: string): void {
  try {
    rmSync(path, { force: true });
  } catch {
    // The disk fails, or is read-only: the next start finds the file again.
  }
}
