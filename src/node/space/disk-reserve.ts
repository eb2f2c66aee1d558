/**
 * Keeps some of the data directory's disk for the requests that free space. They write first: a session, a journal entry, a commit. On a
 * disk that something else has filled, they would fail for ever.
 *
 * The reserve is an allocated file without a name, so no copy or backup of the directory has it, and a node that restarts gets its space.
 */
import { closeSync, ftruncateSync, openSync, statfsSync, unlinkSync } from "node:fs";
import { join } from "node:path";
import { NodeError } from "#common/protocol/errors.ts";
import { MIB } from "#common/protocol/limits.ts";
import { allocate } from "#ffi/libc/libc.ts";

/** Enough to commit and checkpoint the journal that a shard can have when the disk becomes full. */
const RESERVE_MAX_BYTES = 32 * MIB;
/** Of a small disk. */
const RESERVE_PART = 1 / 32;
/** It is released in portions, because another writer can take a portion first. */
const PORTIONS = 4;
/** A journal grows by 256 KiB at a time. */
const PORTION_MIN_BYTES = MIB;
const REFILL_MS = 5_000;
/** After a failed commit, a shard refuses deltas for a second (checkpoint/commit-pace.ts). */
const RETRY_DELAYS_MS = [0, 1_100];

export class DiskReserve {
  readonly #directory: string;
  readonly #timer: ReturnType<typeof setInterval>;
  #fd: number | null = null;
  #bytes = 0;
  #isReleased = false;

  constructor(directory: string) {
    this.#directory = directory;
    this.#refill();
    this.#timer = setInterval(() => this.#refill(), REFILL_MS);
    this.#timer.unref();
  }

  /** The disk's free space was released from the reserve, so other requests must not use it. */
  get isInUse(): boolean {
    if (this.#isReleased) this.#refill();
    return this.#isReleased;
  }

  /** Releases a portion if the disk has less than that free. */
  releaseIfFull(): void {
    if (this.#fd === null || this.#bytes === 0) return;
    try {
      const { freeBytes, portionBytes } = this.#disk();
      if (freeBytes >= portionBytes / 2) return;
      const bytes = Math.max(0, this.#bytes - portionBytes);
      ftruncateSync(this.#fd, bytes);
      this.#bytes = bytes;
      this.#isReleased = true;
    } catch {
      // The disk is failing, which the request itself reports.
    }
  }

  /** Runs a request that frees space, and that can be repeated. @throws its errors */
  async use<T>(request: () => Promise<T>): Promise<T> {
    for (let attempt = 0; ; attempt++) {
      this.releaseIfFull();
      try {
        return await request();
      } catch (error) {
        const delayMs = RETRY_DELAYS_MS[attempt];
        if (delayMs === undefined || !this.#isReleased || !isNoSpace(error)) throw error;
        await Bun.sleep(delayMs);
      }
    }
  }

  #disk(): { freeBytes: number; wantedBytes: number; portionBytes: number } {
    const { bsize, blocks, bavail } = statfsSync(this.#directory);
    const wantedBytes = Math.floor(Math.min(RESERVE_MAX_BYTES, bsize * blocks * RESERVE_PART));
    return { freeBytes: bsize * bavail, wantedBytes, portionBytes: Math.max(PORTION_MIN_BYTES, Math.floor(wantedBytes / PORTIONS)) };
  }

  /** Leaves two portions free, or it would take back what it has just released. */
  #refill(): void {
    try {
      const { freeBytes, wantedBytes, portionBytes } = this.#disk();
      const bytes = Math.min(wantedBytes, this.#bytes + freeBytes - 2 * portionBytes);
      if (bytes > this.#bytes) {
        this.#fd ??= openUnnamed(this.#directory);
        allocate(this.#fd, bytes);
        this.#bytes = bytes;
      }
      if (this.#bytes >= wantedBytes) this.#isReleased = false;
    } catch {
      // The disk is full again, or cannot allocate ahead. The node works without a reserve.
    }
  }

  close(): void {
    clearInterval(this.#timer);
    if (this.#fd !== null) closeSync(this.#fd);
    this.#fd = null;
    this.#isReleased = false;
  }
}

export function isNoSpace(error: unknown): boolean {
  return error instanceof NodeError && error.code === "no_space";
}

function openUnnamed(directory: string): number {
  const path = join(directory, "reserve");
  const fd = openSync(path, "w", 0o600);
  unlinkSync(path);
  return fd;
}
