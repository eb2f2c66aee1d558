/**
 * After ESTALE the kernel walks the path again, checks permissions again and repeats the system call, but only once. This file makes the second
 * attempt final:
 *
 * - A file that the second walk finds counts as open for a while, so it exists for the rest of the call even if its name is replaced again.
 * - The inodes that the second walk finds are recorded: the kernel has checked permissions against those.
 */
import type { Inode } from "../inodes/inode.ts";
import { isStale } from "../posix/errno.ts";
import { type Attr, type Name, UNSEEN_PID } from "../posix/vfs.ts";

/** The kernel repeats a call at once. This allows for a thread that waits for a CPU, or for the node. */
const RETRY_MS = 10_000;
/** Time from the lookup to the last request of the same system call. It ends the pins of read-only calls such as stat. */
const PIN_MS = 5_000;
/** A call has at most two paths, and the kernel looks a changed name up twice. */
const PINS_PER_RETRY = 4;
/** Lookups of a name whose file is freed each time before it is pinned. Only an invalid response gets that far. */
const LOOKUPS_MAX = 1_024;
/** The last lookups of a retry that are recorded. */
const NAMES_PER_RETRY = 128;
/** Threads that are tracked; beyond this the oldest is forgotten. */
const THREADS_MAX = 1_024;

/** Keeps a file from being freed. */
export interface Pins {
  /** @throws FsError ESTALE: the file was freed first, and is not pinned */
  pin(inode: Inode): Promise<void>;
  unpin(inode: Inode): void;
}

export class Retry {
  readonly untilMs = performance.now() + RETRY_MS;
  readonly #found: Map<string, Inode | null>;
  #pinsLeft = PINS_PER_RETRY;
  readonly #unpins = new Set<() => void>();

  /** `concurrent`: its lookups count for this call too, and the other way round. */
  constructor(concurrent?: Retry) {
    this.#found = concurrent === undefined ? new Map() : concurrent.#found;
  }

  /** The result of the second walk's lookup of this name; undefined: there was none. */
  found(directory: Attr, name: Name): Inode | null | undefined {
    return this.#found.get(`${directory.ino}/${name}`);
  }

  /** Runs `find` until its result is pinned or needs no pin. */
  async lookup(directory: Inode, name: Name, pins: Pins, find: () => Promise<Inode | null>): Promise<Inode | null> {
    let inode = await find();
    for (let tries = 1; inode !== null && !(await this.#pin(inode, pins)) && tries < LOOKUPS_MAX; tries++) {
      const freed: number = inode.number;
      directory.directory.forgetName(name);
      inode = await find();
      // Inode numbers are not reused, so the node contradicts itself. Asking again would not help.
      if (inode?.number === freed) break;
    }
    const [oldest] = this.#found.keys();
    if (oldest !== undefined && this.#found.size >= NAMES_PER_RETRY) this.#found.delete(oldest);
    this.#found.set(`${directory.ino}/${name}`, inode);
    return inode;
  }

  /** Pins a file if it needs that. Returns false if the file is gone. */
  async #pin(inode: Inode, pins: Pins): Promise<boolean> {
    // A lost write is reported until the last close, which a pin would postpone.
    if (!inode.isRegular || inode.isCorrupt || inode.isWriteLost || this.#pinsLeft === 0) return true;
    try {
      await pins.pin(inode);
    } catch (error) {
      if (isStale(error) && !hasCause(error)) return false;
      throw error;
    }
    this.#pinsLeft--;
    const unpin = (): void => {
      clearTimeout(timer);
      this.#unpins.delete(unpin);
      pins.unpin(inode);
    };
    const timer = setTimeout(unpin, PIN_MS).unref();
    this.#unpins.add(unpin);
    return true;
  }

  end(): void {
    for (const unpin of this.#unpins) unpin();
  }
}

/** ESTALE with a cause comes from the node: the whole namespace is gone. */
function hasCause(error: unknown): boolean {
  return error instanceof Error && error.cause !== undefined;
}

export class RetriedCalls {
  readonly #retries = new Map<number, Retry>();

  /** A request of this thread has failed with ESTALE. */
  expect(pid: number): void {
    // Another thread with this pid may be in the middle of its second attempt.
    const concurrent = pid === UNSEEN_PID ? this.of(pid) : undefined;
    this.#retries.delete(pid);
    const [oldest] = this.#retries.keys();
    if (oldest !== undefined && this.#retries.size >= THREADS_MAX) this.#retries.delete(oldest);
    this.#retries.set(pid, new Retry(concurrent));
  }

  /** The thread's call has succeeded, or has failed permanently. */
  end(pid: number): void {
    if (this.#retries.size === 0) return;
    this.#retries.get(pid)?.end();
    this.#retries.delete(pid);
  }

  /** The thread's second attempt, or undefined if it is not repeating a call. */
  of(pid: number): Retry | undefined {
    const retry = this.#retries.get(pid);
    if (retry === undefined || performance.now() < retry.untilMs) return retry;
    this.#retries.delete(pid);
    return undefined;
  }
}
