/**
 * Holds all the disk space of a run from its start, in a file. Reservations show only within one cache_dir, and each job can have its own.
 * Runs that fit only one by one would otherwise all fetch until the disk is full, and all fail.
 *
 * In a mount's own pool, the file is unlinked while it is empty. So the kernel frees its space when the process dies, and no scrub overwrites it.
 */
import { type FileHandle, open, rm } from "node:fs/promises";
import { constants } from "node:os";
import { dirname, join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { bytesOnDisk, type Space, writableBytesAt } from "#client/cache/pool/space.ts";
import { Serial } from "#common/async/serial.ts";
import { MIB } from "#common/protocol/limits.ts";
import { LibcError } from "#ffi/libc/errors.ts";
import { allocateAhead } from "#ffi/libc/libc.ts";

/** The claim grows and shrinks in steps. fallocate(2) blocks the request loop, for the largest step on a tmpfs for some 20 ms. */
const STEP_MIN_BYTES = MIB;
const STEP_MAX_BYTES = 64 * MIB;
/** A step is this part of the claim, because a process with another cache_dir can take the same free space during one step. */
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

export interface Claimant {
  /** Reserves bytes of the pool's space. Returns false if they do not fit. */
  reserve(bytes: number, mayEvict: boolean): Promise<boolean>;
  /** Releases other reservations until the next reserve(), so that runs that wait do not block each other. */
  releaseSpare(): void;
}

export class ClaimedSpace implements AsyncDisposable {
  readonly #path: string;
  readonly #space: Space;
  readonly #staysLinked: boolean;
  readonly #takes = new Serial();
  #file: FileHandle | null = null;
  /** The claimed bytes that the file holds. They count as settled. */
  #heldBytes = 0;
  /** The other claimed bytes that no write has taken yet. They count as pending, which only the pools of this cache_dir see. */
  #pendingBytes = 0;
  #stepBytes = 0;

  /** With `staysLinked`, another process can free the space of this one while it is suspended, and must after its death. */
  constructor(path: string, space: Space, staysLinked: boolean) {
    this.#staysLinked = staysLinked;
    this.#path = path;
    this.#space = space;
  }

  /** Extends the claim to `bytes`. Returns false, and claims nothing, if they do not fit. @throws the signal's reason, a system error */
  async obtain(bytes: number, claimant: Claimant, signal: AbortSignal): Promise<boolean> {
    if (bytes <= this.#heldBytes + this.#pendingBytes) return true;
    this.#stepBytes = Math.min(STEP_MAX_BYTES, Math.max(STEP_MIN_BYTES, bytesOnDisk(bytes / STEP_PART)));
    for (let tries = 1; ; tries++) {
      const missingBytes = bytes - this.#heldBytes - this.#pendingBytes;
      // A pool that hangs delays each eviction, and the attempts in between wait only for other claims to end.
      const isReserved = await claimant.reserve(missingBytes, tries === 1 || tries === TRIES_MAX);
      const startedMs = performance.now();
      if (isReserved && (await this.#hold(missingBytes, signal))) return true;
      await this.#giveBack();
      if (tries === TRIES_MAX || !(await this.#space.fitsAlone(bytes))) return false;
      claimant.releaseSpare();
      this.#space.trim();
      await sleep(Math.random() * (PAUSE_MS + PAUSE_FOR_ATTEMPT * (performance.now() - startedMs)));
      signal.throwIfAborted();
    }
  }

  /** Puts reserved bytes on the disk, as far as its filesystem can. Returns false if another process has taken the space meanwhile. */
  async #hold(bytes: number, signal: AbortSignal): Promise<boolean> {
    this.#pendingBytes += bytes;
    const file = this.#file ?? (await open(this.#path, "w", 0o600));
    this.#file = file;
    if (!this.#staysLinked) await rm(this.#path, { force: true });
    while ((await writableBytesAt(dirname(this.#path))) >= this.#pendingBytes) {
      signal.throwIfAborted();
      const step = Math.min(this.#stepBytes, this.#pendingBytes);
      if (step === 0) return true;
      const result = await allocate(file, this.#heldBytes, step);
      if (result !== "allocated") return result === "unsupported";
      this.#pendingBytes -= step;
      this.#heldBytes += step;
      this.#space.settle(step);
      // The other pools would otherwise count these bytes twice: on the disk, and as unwritten.
      this.#space.trim();
    }
    return false;
  }

  /** Turns a part of the claim into a reservation for a write. Resolves to the bytes that the claim does not cover. */
  take(bytes: number): Promise<number> {
    return this.#takes.run(async () => {
      if (this.#pendingBytes < bytes && this.#heldBytes > 0) {
        const freed = Math.min(this.#heldBytes, Math.max(this.#stepBytes, bytes - this.#pendingBytes));
        this.#heldBytes -= freed;
        this.#pendingBytes += freed;
        this.#space.unsettle(freed);
        await this.#file?.truncate(this.#heldBytes);
      }
      const taken = Math.min(bytes, this.#pendingBytes);
      this.#pendingBytes -= taken;
      return bytes - taken;
    });
  }

  async #giveBack(): Promise<void> {
    const [file, held, pending] = [this.#file, this.#heldBytes, this.#pendingBytes];
    if (file === null && pending === 0) return;
    [this.#file, this.#heldBytes, this.#pendingBytes] = [null, 0, 0];
    try {
      // XFS frees the blocks of an unlinked file only some time after its close.
      await file?.truncate(0).finally(() => file.close());
      if (this.#staysLinked) await rm(this.#path, { force: true });
    } finally {
      this.#space.cancel(pending);
      this.#space.release(held);
      this.#space.trim();
    }
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.#giveBack();
  }
}

/** Extends the file by blocks of its own. "unsupported" includes a limit on the size of files, and ZFS, which allocates nothing. */
async function allocate(file: FileHandle, at: number, bytes: number): Promise<"allocated" | "full" | "unsupported"> {
  try {
    await file.truncate(at + bytes);
    allocateAhead(file.fd, at, bytes);
  } catch (error) {
    const isFull = error instanceof LibcError && [constants.errno.ENOSPC, constants.errno.EDQUOT].includes(error.errno);
    return isFull ? "full" : "unsupported";
  }
  return (await file.stat()).blocks * STAT_BLOCK_BYTES >= at + bytes ? "allocated" : "unsupported";
}
