/**
 * The uncached entries that threads without a pid have received, by inode. Any of them may be the source of a rename that is about to look
 * up its target (../ops/rename-race.ts). Such a rename keeps the source's directory locked, so an entry is harmless once anything else has
 * had that lock, or once its thread has had the time to wake up.
 */
import type { Name, Place } from "#client/fs/posix/vfs.ts";
import { withTimeout } from "#common/async/timeout.ts";
import { requestNowMs } from "#common/process/request-clock.ts";
import { QueueMap } from "#common/queue-map.ts";
import { type LastEntries, WAKE_UP_MS } from "./last-entries.ts";

/** Limit on inodes (about 150 bytes each). A mount serves fewer lookups than this within WAKE_UP_MS. */
const INODES_MAX = 32_768;
/** Limit on the names of one inode, which has several if it has hard links or keeps being renamed. */
const NAMES_MAX = 4;

export interface UnseenEntry extends Place {
  readonly isPlaceholder: boolean;
  atMs: number;
  /** Resolves when the entry is harmless. It is undefined until a request waits for that. */
  harmless?: Promise<void>;
}

export class UnseenLookups {
  readonly #byInode = new QueueMap<number, UnseenEntry[]>();
  readonly #lastEntries: LastEntries;
  readonly #passLock: (directory: number, name: Name) => Promise<void>;

  /** `passLock` resolves when the kernel has had the lock of the name's directory. */
  constructor(lastEntries: LastEntries, passLock: (directory: number, name: Name) => Promise<void>) {
    this.#lastEntries = lastEntries;
    this.#passLock = passLock;
  }

  /** Records an entry that is about to be sent in a reply. */
  note(ino: number, { directory, name }: Place, isPlaceholder: boolean): void {
    const others = this.#byInode.get(ino)?.filter((entry) => entry.directory !== directory || entry.name !== name) ?? [];
    this.#byInode.delete(ino);
    this.#byInode.set(ino, [{ directory, name, isPlaceholder, atMs: requestNowMs() }, ...others.slice(0, NAMES_MAX - 1)]);
    this.#byInode.trimTo(INODES_MAX);
  }

  /** The inode's entries, the latest first, that can be the source of a rename which has asked for its target at `askedAtMs`. */
  sourcesOf(ino: number, askedAtMs: number): UnseenEntry[] {
    const mayBeSource = ({ directory, atMs }: UnseenEntry): boolean =>
      atMs + WAKE_UP_MS > askedAtMs && !this.#lastEntries.wasLockedAfter(directory, atMs);
    return this.#byInode.get(ino)?.filter(mayBeSource) ?? [];
  }

  /** Resolves when the inode's real entries so far are harmless. */
  async untilHarmless(ino: number): Promise<void> {
    const sources = this.sourcesOf(ino, performance.now()).filter(({ isPlaceholder }) => !isPlaceholder);
    await Promise.all(sources.map((entry) => (entry.harmless ??= this.#outlast(entry))));
  }

  async #outlast(entry: UnseenEntry): Promise<void> {
    // The waiting request's own thread may hold the lock.
    await withTimeout(this.#passLock(entry.directory, entry.name), WAKE_UP_MS);
    entry.atMs = Number.NEGATIVE_INFINITY;
  }
}
