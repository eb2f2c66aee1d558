/**
 * Prefetches a manifest or its inline file into the page cache. Each cold read blocks the request loop on the disk, and an epoch reads all
 * of it. So once cold reads have cost a fraction of a sequential pass, that pass runs in the background.
 */
import { statSync } from "node:fs";
import { KIB, MIB } from "#common/protocol/limits.ts";
import { DatabaseReader } from "./database-reader.ts";

/** A cached read takes about 5 us, and one from NVMe 50 us or more. */
const COLD_READ_MS = 0.04;
/** The file's size is looked at after this many cold reads. */
const COLD_READS_STEP = 8;
/** Each cold read justifies this much of a pass, so that a glance at a large dataset does not read all of it. */
const BYTES_FOR_COLD_READ = 4 * MIB;
/** A file above this fraction of the available memory would not stay cached, or would evict too much else. */
const MEMORY_PART = 1 / 2;
/** The data is dropped, so one buffer takes all of it, and stays in the CPU's cache. */
const BUFFER_BYTES = 256 * KIB;
/** Each step waits for the request loop, which cold reads block for milliseconds. With 512 KiB, a pass ran at 100 MB/s. */
const STEP_BYTES = 32 * MIB;
/** The pause after a pass, at least and as a multiple of its duration. On a busy CPU, cached reads look cold too. */
const PAUSE_MIN_MS = 1_000;
const PAUSE_FOR_PASS = 20;

export interface WarmerSettings {
  readonly availableBytes: () => number;
  readonly readWhole: (reader: DatabaseReader, bytes: number) => Promise<void>;
}

const SYSTEM: WarmerSettings = {
  // A job's cgroup can have much less than the machine.
  availableBytes: () => Math.min(process.availableMemory(), process.constrainedMemory() || Number.POSITIVE_INFINITY),
  readWhole: async (reader, bytes) => {
    const buffer = new Uint8Array(BUFFER_BYTES);
    const buffers = new Array<Uint8Array>(STEP_BYTES / BUFFER_BYTES).fill(buffer);
    try {
      for (let at = 0; at < bytes; at += STEP_BYTES) if ((await reader.read(buffers, at)) === 0) return;
    } finally {
      // Plaintext that no later wipe would reach.
      buffer.fill(0);
    }
  },
};

/**
 * Returns null in a reader thread. Its cold reads block no other request, it has no event loop for a pass, and closing its own descriptor
 * of a manifest would drop the main thread's lock.
 */
export function warmerFor(path: string): FileWarmer | null {
  return Bun.isMainThread ? new FileWarmer(path) : null;
}

export class FileWarmer {
  readonly #path: string;
  readonly #reader: DatabaseReader;
  readonly #settings: WarmerSettings;
  #coldReads = 0;
  /** The end of the pause between two passes. It is infinite during a pass. */
  #pausedUntilMs = 0;

  constructor(path: string, settings = SYSTEM) {
    this.#path = path;
    this.#reader = new DatabaseReader(path);
    this.#settings = settings;
  }

  /** Call it once, after the database is closed. */
  close(): void {
    this.#reader.close();
  }

  /** Records the duration of a read. */
  onRead(tookMs: number): void {
    if (tookMs < COLD_READ_MS || performance.now() < this.#pausedUntilMs || ++this.#coldReads % COLD_READS_STEP !== 0) return;
    void this.#warmIfDue();
  }

  async #warmIfDue(): Promise<void> {
    const startMs = performance.now();
    try {
      const { size } = statSync(this.#path);
      if (this.#coldReads * BYTES_FOR_COLD_READ < size) return;
      this.#pausedUntilMs = Number.POSITIVE_INFINITY;
      if (size <= this.#settings.availableBytes() * MEMORY_PART) await this.#settings.readWhole(this.#reader, size);
    } catch {
      // A failure only leaves reads slow. The database reports it when it gets there.
    }
    this.#coldReads = 0;
    const endMs = performance.now();
    this.#pausedUntilMs = endMs + Math.max(PAUSE_MIN_MS, (endMs - startMs) * PAUSE_FOR_PASS);
  }
}
