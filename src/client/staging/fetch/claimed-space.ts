/**
 * Holds all the disk space of a run from its start, in a file. Reservations show only within one cache_dir, and each job can have its own.
 * Runs that fit only one by one would otherwise all fetch until the disk is full, and all fail.
 */
import { type FileHandle, open, rm } from "node:fs/promises";
import { dirname, join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { type Space, writableBytesAt } from "#client/cache/pool/space.ts";
import { Serial } from "#common/async/serial.ts";
import { MIB } from "#common/protocol/limits.ts";
import { allocateAhead } from "#ffi/libc/libc.ts";

/** The claim grows and shrinks by this much. fallocate(2) blocks the request loop, on a tmpfs for some 20 ms. */
const STEP_BYTES = 64 * MIB;
/** It shrinks by at most this part of its size, because the bytes that are freed and not yet written are open to other processes. */
const STEP_PART = 32;
/** Processes that claim at the same time can all be refused. Each then tries again after a random pause. */
const TRIES_MAX = 6;
/** The longest pause is this long, plus a multiple of the time that the attempt took, so that another process can finish its claim. */
const PAUSE_MS = 150;
const PAUSE_FOR_ATTEMPT = 4;
/** The unit of st_blocks (stat(2)). */
const STAT_BLOCK_BYTES = 512;

export function claimPathIn(poolPath: string): string {
  return join(poolPath, "claim");
}

export class ClaimedSpace implements AsyncDisposable {
  readonly #path: string;
  readonly #space: Space;
  readonly #truncations = new Serial();
  #file: FileHandle | null = null;
  /** The claimed bytes that no write has taken yet. They are settled if there is a file, and otherwise pending. */
  #bytes = 0;
  #fileBytes = 0;
  #stepBytes = 0;

  constructor(path: string, space: Space) {
    this.#path = path;
    this.#space = space;
  }

  /** `reserve` reserves `bytes` of the pool's space. Returns false if they do not fit. @throws the signal's reason, a system error */
  async obtain(bytes: number, reserve: () => Promise<boolean>, signal: AbortSignal): Promise<boolean> {
    if (bytes === 0) return true;
    for (let tries = 1; ; tries++) {
      const isReserved = await reserve();
      const startedMs = performance.now();
      if (isReserved && (await this.#hold(bytes))) return true;
      if (tries === TRIES_MAX || !(isReserved || (await this.#space.filesystemShortage(bytes)) > 0)) return false;
      await sleep(Math.random() * (PAUSE_MS + PAUSE_FOR_ATTEMPT * (performance.now() - startedMs)));
      signal.throwIfAborted();
    }
  }

  /** Puts reserved bytes on the disk. Returns false, and cancels them, if another process has taken the space meanwhile. */
  async #hold(bytes: number): Promise<boolean> {
    this.#bytes = bytes;
    const file = await open(this.#path, "w", 0o600);
    let isHeld = false;
    try {
      for (let at = 0; at < bytes; at += STEP_BYTES) {
        const isAllocated = await allocates(file, at, Math.min(STEP_BYTES, bytes - at));
        if ((await writableBytesAt(dirname(this.#path))) < 0) {
          await this[Symbol.asyncDispose]();
          return false;
        }
        // Without fallocate, only the pools of this cache_dir see the claim.
        if (!isAllocated) return true;
      }
      isHeld = true;
    } finally {
      if (!isHeld) await file.close().finally(() => rm(this.#path, { force: true }));
    }
    [this.#file, this.#fileBytes, this.#stepBytes] = [file, bytes, Math.min(STEP_BYTES, Math.ceil(bytes / STEP_PART))];
    this.#space.settle(bytes);
    this.#space.trim();
    return true;
  }

  /** Turns a part of the claim into a reservation for a write. Resolves to the bytes that the claim does not cover. */
  async take(bytes: number): Promise<number> {
    const [file, taken] = [this.#file, Math.min(bytes, this.#bytes)];
    this.#bytes -= taken;
    if (file === null) return bytes - taken;
    this.#space.unsettle(taken);
    await this.#truncations.run(async () => {
      if (this.#fileBytes <= this.#bytes) return;
      this.#fileBytes = Math.max(0, this.#bytes - this.#stepBytes);
      await file.truncate(this.#fileBytes);
    });
    return bytes - taken;
  }

  async [Symbol.asyncDispose](): Promise<void> {
    const [file, bytes] = [this.#file, this.#bytes];
    [this.#file, this.#bytes] = [null, 0];
    if (file === null) return this.#space.cancel(bytes);
    await file.close().finally(() => rm(this.#path, { force: true }));
    this.#space.release(bytes);
  }
}

/** Extends the file by blocks of its own. ZFS reports success without any. */
async function allocates(file: FileHandle, at: number, bytes: number): Promise<boolean> {
  await file.truncate(at + bytes);
  try {
    allocateAhead(file.fd, at, bytes);
  } catch {
    return false;
  }
  return (await file.stat()).blocks * STAT_BLOCK_BYTES >= at + bytes;
}
