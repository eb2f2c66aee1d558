/**
 * Lets one process at a time stage or verify a kept dataset, while the others wait and show its progress. The holder locks a file, and
 * rewrites it several times a second while it has a node. A waiter replaces the file of a holder that has stopped doing so: one that is
 * suspended, or whose grant has ended.
 */
import { constants, rmSync } from "node:fs";
import { type FileHandle, open } from "node:fs/promises";
import { setTimeout as sleep } from "node:timers/promises";
import { z } from "zod";
import { type CacheDirectory, isStill } from "#client/cache/pool/cache-directory.ts";
import { orDefault } from "#common/or-default.ts";
import { tryLock } from "#ffi/libc/flock.ts";
import type { StageProgress } from "../reports.ts";

const BEAT_MS = 100;
/** Far above the pauses of a busy machine. */
const STALL_MS = 20_000;
/** The file always has this length, so that one write replaces it. */
const FILE_BYTES = 256;

const progressSchema = z.object({
  files: z.number(),
  bytes: z.number(),
  filesDone: z.number(),
  bytesDone: z.number(),
  walked: z.boolean(),
});

export interface LockOptions {
  readonly signal: AbortSignal;
  /** Whether this process has a node. */
  readonly isConnected: () => boolean;
  /** Receives the holder's progress during the wait. */
  readonly onProgress: (progress: StageProgress) => void;
  readonly stallMs?: number;
}

export class DatasetLock implements AsyncDisposable {
  /** The holder keeps this current. */
  progress: StageProgress | null = null;
  readonly #path: string;
  readonly #file: FileHandle;
  readonly #ended = new AbortController();
  readonly #beating: Promise<void>;

  private constructor(path: string, file: FileHandle, isConnected: () => boolean) {
    this.#path = path;
    this.#file = file;
    this.#beating = this.#beat(isConnected);
  }

  /** `name` stands for the dataset. @throws the signal's reason, CacheDirectoryError, a system error */
  static async take(directory: CacheDirectory, name: string, options: LockOptions): Promise<DatasetLock> {
    const path = directory.handle.at(`${name}.lock`);
    for (;;) {
      const file = await open(path, constants.O_RDWR | constants.O_CREAT | constants.O_NOFOLLOW, 0o600);
      let isTaken = false;
      try {
        const isLocked = await awaitLock(file, path, options);
        isTaken = isLocked && isStill(file.fd, path);
        if (isTaken) return new DatasetLock(path, file, options.isConnected);
        if (!isLocked) await directory.withNodeLock(() => isStill(file.fd, path) && rmSync(path, { force: true }));
      } finally {
        if (!isTaken) await file.close();
      }
    }
  }

  /** Whether no other process has taken over. That happens only under the directory's lock. */
  get isHeld(): boolean {
    return isStill(this.#file.fd, this.#path);
  }

  /** Aborted soon after another process has taken over. */
  get lost(): AbortSignal {
    return this.#ended.signal;
  }

  async #beat(isConnected: () => boolean): Promise<void> {
    for (let beat = 0; !this.lost.aborted; beat++) {
      const text = JSON.stringify({ ...(this.progress && progressSchema.parse(this.progress)), beat }).padEnd(FILE_BYTES);
      // On a full disk the waiters take over, and fail with the cause.
      if (isConnected()) await this.#file.write(text, 0).catch(() => undefined);
      if (!this.isHeld) this.#ended.abort(new Error("another process has taken over the staging"));
      await sleep(BEAT_MS, undefined, { signal: this.lost }).catch(() => undefined);
    }
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#ended.abort();
    await this.#beating;
    if (this.isHeld) rmSync(this.#path, { force: true });
    await this.#file.close();
  }
}

/** Returns false if the holder has stalled, or the file was replaced. Beats are counted in place of time, as this process can stall too. */
async function awaitLock(file: FileHandle, path: string, options: LockOptions): Promise<boolean> {
  const { signal, isConnected, onProgress, stallMs = STALL_MS } = options;
  let [last, silentBeats] = ["", 0];
  while (!tryLock(file.fd)) {
    signal.throwIfAborted();
    if (silentBeats * BEAT_MS >= stallMs || !isStill(file.fd, path)) return false;
    const { buffer, bytesRead } = await file.read(Buffer.alloc(FILE_BYTES), 0, FILE_BYTES, 0);
    const text = buffer.toString("latin1", 0, bytesRead);
    // In an outage of all nodes the holder is not to blame.
    silentBeats = text === last && isConnected() ? silentBeats + 1 : 0;
    last = text;
    const progress = parsedProgress(text);
    if (progress !== null) onProgress({ ...progress, waiting: true });
    await sleep(BEAT_MS);
  }
  return true;
}

function parsedProgress(text: string): StageProgress | null {
  return orDefault(null, () => progressSchema.parse(JSON.parse(text)));
}
