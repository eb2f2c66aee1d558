/**
 * The uncached entries that threads without a pid have received, by inode. Any of them may be the source of a rename that is about to look
 * up its target (../ops/rename-race.ts). Such a rename keeps the source's directory locked, so an entry is harmless once anything else has
 * had that lock, or once its thread has had the time to wake up.
 */
import type { Name, Place } from "#client/fs/posix/vfs.ts";
import { requestNowMs } from "#common/process/request-clock.ts";
import { QueueMap } from "#common/queue-map.ts";
import { type LastEntries, WAKE_UP_MS } from "./last-entries.ts";

/** Limit on inodes, and on directories (about 150 bytes each). A mount serves fewer lookups than this within WAKE_UP_MS. */
const INODES_MAX = 32_768;
/** Limit on the names of one inode, which has several if it has hard links or keeps being renamed. */
const NAMES_MAX = 4;

export interface UnseenEntry extends Place {
  readonly isPlaceholder: boolean;
  readonly atMs: number;
  /** The longest time that a possible target's lookup has taken. The kernel repeats that lookup if it differs from its dentry. */
  waitedMs: number;
}

export class UnseenLookups {
  readonly #byInode = new QueueMap<number, UnseenEntry[]>();
  /** The entry that each directory gave last and its time, and when the last notification was sent that has had its lock. */
  readonly #byDirectory = new QueueMap<number, { name: Name; givenAtMs: number; passedAtMs: number }>();
  readonly #lastEntries: LastEntries;

  constructor(lastEntries: LastEntries) {
    this.#lastEntries = lastEntries;
  }

  /** Records an entry that is about to be sent in a reply. */
  note(ino: number, { directory, name }: Place, isPlaceholder: boolean): void {
    const atMs = requestNowMs();
    const others = this.#byInode.get(ino)?.filter((entry) => entry.directory !== directory || entry.name !== name) ?? [];
    this.#byInode.delete(ino);
    this.#byInode.set(ino, [{ directory, name, isPlaceholder, atMs, waitedMs: 0 }, ...others.slice(0, NAMES_MAX - 1)]);
    this.#byInode.trimTo(INODES_MAX);
    const last = this.#byDirectory.getOrInsertComputed(directory, () => ({ name, givenAtMs: 0, passedAtMs: 0 }));
    last.name = name;
    last.givenAtMs = atMs;
    this.#byDirectory.trimTo(INODES_MAX);
  }

  /** Records that a notification, which was sent at this time, has had the directory's lock. */
  notePassed(directory: number, sentAtMs: number): void {
    const times = this.#byDirectory.get(directory);
    if (times !== undefined) times.passedAtMs = Math.max(times.passedAtMs, sentAtMs);
  }

  /** The inode's entries, the latest first, that can be the source of a rename which has asked for its target at `askedAtMs`. */
  sourcesOf(ino: number, askedAtMs: number): UnseenEntry[] {
    return (
      this.#byInode.get(ino)?.filter(({ directory, atMs, waitedMs }) => this.#mayBeSource(directory, atMs, askedAtMs - waitedMs)) ?? []
    );
  }

  /** The latest entry of this directory, if it can be the source of a rename. */
  lastSource(directory: number): Name | undefined {
    const last = this.#byDirectory.get(directory);
    return last !== undefined && this.#mayBeSource(directory, last.givenAtMs, performance.now()) ? last.name : undefined;
  }

  #mayBeSource(directory: number, atMs: number, askedAtMs: number): boolean {
    const isPassed = (this.#byDirectory.get(directory)?.passedAtMs ?? 0) > atMs;
    return atMs + WAKE_UP_MS > askedAtMs && !isPassed && !this.#lastEntries.wasLockedAfter(directory, atMs);
  }
}
