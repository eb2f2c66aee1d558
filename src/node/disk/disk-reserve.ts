/**
 * Keeps some of the data directory's disk for a start of the node, and for the requests that free space. They write first: a session, a
 * journal entry, a commit. On a disk that something else has filled, they would fail for ever.
 *
 * The reserve is a few files, which stay while the node is stopped. Their blocks lie beyond their length of 0, so no copy has them.
 *
 * Writes stop 24 MiB before the rest of the disk is used up. That margin and the reserve are smaller on a disk below 1 GiB.
 */
import { closeSync, openSync, rmSync, statSync } from "node:fs";
import { join } from "node:path";
import { discard } from "#common/discard.ts";
import type { Logger } from "#common/log.ts";
import { messageOf } from "#common/message-of.ts";
import { NodeError } from "#common/protocol/errors.ts";
import { MIB } from "#common/protocol/limits.ts";
import { allocateAhead } from "#ffi/libc/libc.ts";
import { allocatedBytes, type DiskSpace, diskSpace } from "./disk-space.ts";

/** The full reserve is enough to commit the journal that a shard can have when the disk becomes full. */
const RESERVE_MAX_BYTES = 32 * MIB;
/** The fraction of a small disk that is reserved. */
const RESERVE_PART = 1 / 32;
/** The reserve is released in portions, because another writer can take a portion first. */
const PORTION_FILES = ["reserve-1", "reserve-2", "reserve-3", "reserve-4"];
/** A journal grows by 256 KiB at a time. */
const PORTION_MIN_BYTES = MIB;
/** Only a start or a shred releases this file, so other requests cannot use it up. Either writes about a tenth of it. */
const START_FILE = "reserve-0";
const ALL_FILES = [...PORTION_FILES, START_FILE];
const START_BYTES = MIB;
/** The disk is reported below both of these limits on free space. A chunk cache on it leaves twice as much free. */
const NEARLY_FULL_PART = 0.05;
const NEARLY_FULL_BYTES = 512 * MIB;
const REFILL_MS = 5_000;
/** After a failed commit, a shard refuses deltas for a second (checkpoint/commit-pace.ts). */
const RETRY_DELAYS_MS = [0, 1_100];

export class DiskReserve {
  readonly #directory: string;
  #timer: ReturnType<typeof setInterval> | undefined;
  #isReleased = false;

  constructor(directory: string) {
    this.#directory = directory;
  }

  /** Allocates the reserve, and from now on whatever was released. Logs each change of `problem`. */
  start(logger: Logger): void {
    let logged: string | null = null;
    const check = (): void => {
      this.#refill();
      const { problem } = this;
      if (problem !== logged) logger[problem === null ? "info" : "warn"]({}, problem ?? "the metadata disk has free space again");
      logged = problem;
    };
    check();
    this.#timer = setInterval(check, REFILL_MS).unref();
  }

  /** The disk's problem for the node's status, or null. It has no figures, because a cluster stores each change of it. */
  get problem(): string | null {
    try {
      const { totalBytes, freeBytes } = this.space();
      if (freeBytes >= Math.min(NEARLY_FULL_BYTES, totalBytes * NEARLY_FULL_PART)) return null;
      const state = freeBytes < portionOf(totalBytes) ? "full" : "nearly full";
      return `the metadata disk is ${state}: delete files, or enlarge the filesystem of ${this.#directory}`;
    } catch (error) {
      return `the metadata disk cannot be read: ${messageOf(error)}`;
    }
  }

  /** The space that may be promised to writers. A margin above isFull remains, because a record is written three times. */
  space(): DiskSpace {
    const { totalBytes, freeBytes } = diskSpace(this.#directory);
    return { totalBytes, freeBytes: Math.max(0, freeBytes - marginOf(totalBytes)) };
  }

  /** The disk has no more free space than a release leaves, so only requests that free space may use it. */
  get isFull(): boolean {
    const { totalBytes, freeBytes } = diskSpace(this.#directory);
    return freeBytes < 1.5 * portionOf(totalBytes);
  }

  /** Releases a portion if the disk has less than half of one free. */
  releaseIfFull(): void {
    this.#release(PORTION_FILES, (totalBytes) => portionOf(totalBytes) / 2);
  }

  /** Releases a portion for a commit that has failed. The disk need not look full, because a failed allocation may take nothing. */
  releaseForCommit(): void {
    this.#release(PORTION_FILES, () => Number.POSITIVE_INFINITY);
  }

  /** Makes space for a temporary file, unless even the whole reserve is too small for it. @throws system errors */
  releaseFor(bytes: number): void {
    const { totalBytes, freeBytes } = diskSpace(this.#directory);
    const portions = PORTION_FILES.filter((name) => this.#has(name));
    if (freeBytes + portions.length * portionOf(totalBytes) < bytes) return;
    for (const name of portions) this.#release([name], () => bytes + PORTION_MIN_BYTES);
  }

  /** Call before a shred, or a process's first write to the directory. False if the disk is full, and there was nothing to release. */
  releaseAny(): boolean {
    return this.#release(ALL_FILES, () => START_BYTES / 2);
  }

  #release(names: readonly string[], neededBytes: (totalBytes: number) => number): boolean {
    try {
      const { totalBytes, freeBytes } = diskSpace(this.#directory);
      if (freeBytes >= neededBytes(totalBytes)) return true;
      const name = names.find((one) => this.#has(one));
      if (name === undefined) return false;
      rmSync(join(this.#directory, name));
      this.#isReleased = true;
    } catch (error) {
      // The disk is failing, which the request itself reports.
      discard(error);
    }
    return true;
  }

  /** Runs a request that frees space, and that can be repeated. @throws its errors */
  async use<T>(request: () => Promise<T>): Promise<T> {
    for (let attempt = 0; ; attempt++) {
      this.releaseIfFull();
      try {
        return await request();
      } catch (error) {
        const delayMs = RETRY_DELAYS_MS[attempt];
        if (delayMs === undefined || !isNoSpace(error) || !this.isFull) throw error;
        await Bun.sleep(delayMs);
      }
    }
  }

  /** In a copy of the directory the files have no blocks, or just the one of their inode. */
  #has(name: string): boolean {
    return allocatedBytes(statSync(join(this.#directory, name), { throwIfNoEntry: false }) ?? { blocks: 0 }) >= START_BYTES / 8;
  }

  /** Call after a commit that needed no reserve. What has filled the disk may take the freed space before the timer does. */
  refillIfReleased(): void {
    if (this.#isReleased) this.#refill();
  }

  /** Takes no space from the margin, or it would take back what it has just released. */
  #refill(): void {
    this.#isReleased = false;
    this.#fill(START_FILE, ({ freeBytes }) => (freeBytes >= 2 * START_BYTES ? START_BYTES : 0));
    for (const [index, name] of PORTION_FILES.entries()) {
      this.#fill(name, ({ totalBytes, freeBytes }) => {
        const bytes = portionOf(totalBytes);
        if (index * bytes >= totalBytes * RESERVE_PART) return 0;
        if (freeBytes - bytes >= marginOf(totalBytes)) return bytes;
        this.#isReleased = true;
        return 0;
      });
    }
  }

  #fill(name: string, bytesFor: (space: DiskSpace) => number): void {
    try {
      const bytes = this.#has(name) ? 0 : bytesFor(diskSpace(this.#directory));
      if (bytes === 0) return;
      using opened = new DisposableStack();
      allocateAhead(opened.adopt(openSync(join(this.#directory, name), "w", 0o600), closeSync), 0, bytes);
    } catch (error) {
      // The disk is full again, or cannot allocate ahead. The node works without a reserve.
      discard(error);
    }
  }

  /** Call after the node's last write. Whatever is free then goes to the next start. */
  close(): void {
    clearInterval(this.#timer);
    this.#fill(START_FILE, ({ freeBytes }) => Math.min(START_BYTES, freeBytes));
  }
}

function portionOf(totalBytes: number): number {
  return Math.max(PORTION_MIN_BYTES, Math.ceil(Math.min(RESERVE_MAX_BYTES, totalBytes * RESERVE_PART) / PORTION_FILES.length));
}

function marginOf(totalBytes: number): number {
  return 3 * portionOf(totalBytes);
}

export function isNoSpace(error: unknown): boolean {
  return error instanceof NodeError && error.code === "no_space";
}
