/**
 * Slows insertions down while the disk is congested, as an SSD is during its garbage collection, or a virtual disk during its host's
 * writeback. A write then takes tens of milliseconds, and every read of that disk waits behind it: L2 hits, staged files, and the chunks of
 * an embedded node. So a pause follows such a write, and then the window of concurrent writes grows again from a small one.
 */
import { MIB } from "../../protocol/limits.ts";

/** A write is slow if it exceeds both. A healthy disk, even a rotating one, is faster. */
const SLOW_MIN_MS = 15;
const SLOW_MS_PER_MIB = 25;
/** A pause lasts this many times as long as the slow write, which leaves most of the disk's time to reads. */
const PAUSE_FACTOR = 6;
/** After this long, a small write finds out whether the congestion is over. */
const PAUSE_MAX_MS = 250;
/** The first write after a pause only probes the disk, so it is small: a few pictures. */
const WINDOW_MIN_BYTES = MIB / 2;
/** Enough to keep the disk Worker busy between two batches. Writes that it has received can no longer be held back. */
const WINDOW_MAX_BYTES = 32 * MIB;

export function isSlowWrite(bytes: number, ms: number): boolean {
  return ms > SLOW_MIN_MS && ms > (bytes / MIB) * SLOW_MS_PER_MIB;
}

export class WritePacer {
  readonly #onOpen: () => void;
  #writingBytes = 0;
  #windowBytes = WINDOW_MAX_BYTES;
  #pause: ReturnType<typeof setTimeout> | null = null;

  /** @param onOpen called when isOpen has become true */
  constructor(onOpen: () => void) {
    this.#onOpen = onOpen;
  }

  /** Whether another write may begin. Its size is not known yet, so half of the window must be free. */
  get isOpen(): boolean {
    return this.#pause === null && this.#writingBytes <= this.#windowBytes / 2;
  }

  /** For a writer that can choose the size of its write. */
  get windowBytes(): number {
    return this.#windowBytes;
  }

  begun(bytes: number): void {
    this.#writingBytes += bytes;
  }

  ended(bytes: number): void {
    const wasOpen = this.isOpen;
    this.#writingBytes -= bytes;
    if (this.#pause === null) this.#windowBytes = Math.min(this.#windowBytes + bytes, WINDOW_MAX_BYTES);
    if (!wasOpen && this.isOpen) this.#onOpen();
  }

  /** Call it before the slow write has ended. */
  slow(ms: number): void {
    this.#windowBytes = WINDOW_MIN_BYTES;
    if (this.#pause !== null) clearTimeout(this.#pause);
    this.#pause = setTimeout(() => this.#endPause(), Math.min(ms * PAUSE_FACTOR, PAUSE_MAX_MS)).unref();
  }

  /** Gives up pacing until the next slow write. For a caller whose backlog would otherwise be lost. */
  hurry(): void {
    const wasOpen = this.isOpen;
    this.#windowBytes = WINDOW_MAX_BYTES;
    if (this.#pause !== null) clearTimeout(this.#pause);
    this.#pause = null;
    if (!wasOpen && this.isOpen) this.#onOpen();
  }

  #endPause(): void {
    this.#pause = null;
    if (this.isOpen) this.#onOpen();
  }
}
